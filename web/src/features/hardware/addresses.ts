// The properties ip, gw, ip6 and gw6, which cloud-init's ipconfigN and a container's netN have in common.
import { t } from "@/i18n";
import { choices } from "@/ui";

import { type Config, properties, read, write } from "./config";
import type { Field } from "./fields";
import { list } from "./summaries";

/** The method, address and gateway of IPv4 or, with the suffix "6", of IPv6. */
export function addressFields(key: string, suffix: "" | "6", current: (id: string) => string, config: Config): Field[] {
  const [ip, gateway, methodId] = [`${key}:ip${suffix}`, `${key}:gw${suffix}`, `method${suffix}`];
  const version = suffix ? "IPv6" : "IPv4";
  const methodOf = (address: string) => (/^(|dhcp|auto|manual)$/.test(address) ? address : "static");
  const method = current(methodId) || methodOf(read(config, ip)) || "none";
  const common = { half: true, hidden: method !== "static" };
  return [
    {
      id: methodId,
      label: version,
      options: choices({
        none: t("Not configured"),
        dhcp: "DHCP",
        ...(suffix && { auto: "SLAAC" }),
        static: t("Static"),
      }),
      read: (from) => methodOf(read(from, ip)) || "none",
      write: (draft, value) => {
        write(draft, ip, value === "none" || value === "static" ? "" : value);
        write(draft, gateway, "");
      },
    },
    {
      id: ip,
      label: t("{{version}} address", { version }),
      placeholder: suffix ? "2001:db8::10/64" : "192.0.2.10/24",
      read: (from) => (methodOf(read(from, ip)) === "static" ? read(from, ip) : ""),
      required: true,
      ...common,
    },
    { id: gateway, label: t("{{version}} gateway", { version }), ...common },
  ];
}

export function addressSummary(config: Config, key: string): string {
  const { ip, gw, ip6, gw6 } = properties(config, key);
  const via = (address?: string, gateway?: string) =>
    address && (gateway ? t("{{address}}, gateway {{gateway}}", { address, gateway }) : address);
  const parts = list(
    ip === "dhcp" ? "DHCP" : via(ip, gw),
    ip6 === "dhcp" ? "DHCPv6" : ip6 === "auto" ? "SLAAC" : via(ip6, gw6),
  );
  return parts || t("Not configured");
}
