import { plural, t } from "@/i18n";
import { formatBytes, formatLimit, labelOf } from "@/ui";

import { type Config, driveKind, driveSize, family, fileName, isOn, properties, read, storageOf } from "./config";
import { cacheModes, displays, nicModels, watchdogActions } from "./labels";

export const defaultCpu = "x86-64-v2-AES";

/** Joins the parts that apply. */
export function list(...parts: (string | false | undefined)[]): string {
  return parts.filter(Boolean).join(" · ");
}

export const mib = (value: string) => formatBytes(Number(value) * 1024 ** 2);

export function cpuSummary(config: Config): string {
  const sockets = Number(config.sockets ?? config.smp ?? 1);
  const total = sockets * Number(config.cores ?? 1);
  return list(
    plural(total, "{{count}} vCPU", "{{count}} vCPUs"),
    sockets > 1 && t("{{count}} sockets", { count: sockets }),
    config.vcpus && t("{{count}} plugged in", { count: config.vcpus }),
    read(config, "cpu:cputype") || defaultCpu,
    read(config, "cpu:flags").replaceAll(";", " "),
    isOn(config.numa) && "NUMA",
    Number(config.cpulimit) > 0 && t("CPU limit {{limit}}", { limit: config.cpulimit ?? "" }),
    config.cpuunits && t("weight {{weight}}", { weight: config.cpuunits }),
  );
}

export function memorySummary(config: Config): string {
  const { balloon, shares } = config;
  return list(
    mib(read(config, "memory:current") || "512"),
    balloon && (balloon === "0" ? t("no ballooning") : t("at least {{size}} with ballooning", { size: mib(balloon) })),
    shares && t("weight {{weight}}", { weight: shares }),
    !isOn(config["allow-ksm"], true) && t("no KSM"),
  );
}

export function machineSummary(config: Config): string {
  const { type = "pc", viommu } = properties(config, "machine");
  const version = /\d+\.\d+.*/.exec(type)?.[0];
  return list(
    type.includes("q35") ? "Q35" : "i440FX",
    version ? t("version {{version}}", { version }) : t("latest version"),
    viommu && `vIOMMU ${viommu}`,
  );
}

export function displaySummary(config: Config): string {
  const { type = "std", memory } = properties(config, "vga");
  return list(labelOf(displays(), type), memory && mib(memory));
}

/** "32 GiB on nas", or the path of a file on the node. */
function place(config: Config, key: string): string {
  const file = read(config, `${key}:file`);
  const [size, storage] = [driveSize(config, key), storageOf(file)];
  if (!storage) return file;
  return size ? t("{{size}} on {{storage}}", { size: formatBytes(size), storage }) : t("On {{storage}}", { storage });
}

export function driveSummary(config: Config, key: string): string {
  const all = properties(config, key);
  const { file = "", cache } = all;
  if (driveKind(config, key) === "cloudinit") return t("On {{storage}}", { storage: storageOf(file) });
  if (driveKind(config, key) === "cdrom") {
    if (file === "none") return t("No media");
    return file === "cdrom" ? t("The node's drive") : list(fileName(file), storageOf(file));
  }
  return list(
    place(config, key),
    storageOf(file) && fileName(file),
    cache && labelOf(cacheModes(), cache),
    all.discard === "on" && t("discard"),
    isOn(all.iothread) && t("I/O thread"),
    isOn(all.ssd) && "SSD",
    isOn(all.ro) && t("read-only"),
    (!isOn(all.backup, true) || (family(key) === "mp" && file.startsWith("/"))) && t("not backed up"),
    !isOn(all.replicate, true) && t("not replicated"),
    Object.keys(all).some((name) => /^(m?bps|iops)/.test(name)) && t("I/O limits"),
    all.version && `TPM ${all.version.slice(1)}`,
    isOn(all["pre-enrolled-keys"]) && "Secure Boot",
  );
}

export function nicSummary(config: Config, key: string, noBridge = "NAT"): string {
  const { model = "", macaddr, bridge, tag, trunks, rate, mtu, queues, ...flags } = properties(config, key);
  return list(
    bridge ?? noBridge,
    tag && `VLAN ${tag}`,
    trunks && t("trunks {{list}}", { list: trunks.replaceAll(";", ", ") }),
    labelOf(nicModels, model),
    macaddr ?? flags.hwaddr,
    isOn(flags.firewall) && t("firewall"),
    rate && formatLimit(rate, "MB"),
    mtu && `MTU ${mtu}`,
    queues && plural(Number(queues), "{{count}} queue", "{{count}} queues"),
    isOn(flags.link_down) && t("disconnected"),
  );
}

export function rngSummary(config: Config): string {
  const { source, max_bytes: bytes = "1024", period = "1000" } = properties(config, "rng0");
  return list(source, bytes !== "0" && t("{{bytes}} bytes per {{period}} ms", { bytes, period }));
}

export function watchdogSummary(config: Config): string {
  const { model = "i6300esb", action } = properties(config, "watchdog");
  return list(model, action && labelOf(watchdogActions(), action));
}
