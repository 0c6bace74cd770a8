import { plural, t } from "@/i18n";

import { addressSummary } from "../addresses";
import { type Config, isOn, keysOf, properties, read } from "../config";
import { driveSummary, list, mib, nicSummary } from "../summaries";

export function coresSummary({ cores, cpulimit = "0", cpuunits }: Config): string {
  return list(
    cores ? plural(Number(cores), "{{count}} core", "{{count}} cores") : t("All cores of the node"),
    Number(cpulimit) > 0 && t("CPU limit {{limit}}", { limit: cpulimit }),
    cpuunits && t("weight {{weight}}", { weight: cpuunits }),
  );
}

export function memorySummary({ memory = "512", swap = "512" }: Config): string {
  return list(mib(memory), swap === "0" ? t("no swap") : t("{{size}} of swap", { size: mib(swap) }));
}

/** Whether a mount point is a directory of the node instead of a volume. */
export function isBindMount(config: Config, key: string): boolean {
  return read(config, `${key}:file`).startsWith("/");
}

export function mountSummary(config: Config, key: string): string {
  const { mp, mountoptions } = properties(config, key);
  return list(
    mp,
    isBindMount(config, key) && t("bind mount"),
    driveSummary(config, key),
    mountoptions?.replaceAll(";", ", "),
  );
}

export function deviceSummary(config: Config, key: string): string {
  const all = properties(config, key);
  return list(
    all.path,
    all.mode,
    all.uid && `UID ${all.uid}`,
    all.gid && `GID ${all.gid}`,
    isOn(all["deny-write"]) && t("read-only"),
  );
}

export function interfaceSummary(config: Config, key: string): string {
  const { name, ip, ip6 } = properties(config, key);
  return `${list(name, (ip ?? ip6) && addressSummary(config, key))}\n${nicSummary(config, key, t("No bridge"))}`;
}

/** The first name of the form ethN that no NIC has. */
export function freeInterfaceName(config: Config): string {
  const taken = keysOf(config, "net").map((key) => read(config, `${key}:name`));
  let number = 0;
  while (taken.includes(`eth${number}`)) number++;
  return `eth${number}`;
}
