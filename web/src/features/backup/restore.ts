import type { Guest, Params } from "@/api";
import { type Config, driveKind, isOn, properties, read, storageOf, volumeKeys } from "@/features/hardware/config";

import type { Backup } from "./backups";

/** The settings in the text of a guest's configuration, without comments and snapshots. */
export function parseConfig(text: string): Config {
  const current = text.split(/^\[/m)[0] ?? "";
  return Object.fromEntries([...current.matchAll(/^([a-z][\w-]*): *(.*)$/gm)].map(([, key, value]) => [key, value]));
}

/** The storages on which the guest had the disks that are in its backup. */
export function originalStorages(config: Config): string[] {
  const saved = volumeKeys(config).filter(
    (key) => driveKind(config, key) !== "cdrom" && read(config, `${key}:backup`) !== "0",
  );
  return [...new Set(saved.map((key) => storageOf(read(config, `${key}:file`))).filter(Boolean))];
}

/** The disks and mount points whose data is not in a backup. Mount points are included only with backup=1. */
export function omittedDisks(config: Config): string[] {
  return volumeKeys(config).filter((key) => {
    const mount = key.startsWith("mp");
    const bind = mount && read(config, `${key}:file`).startsWith("/");
    return driveKind(config, key) !== "cdrom" && (bind || !isOn(properties(config, key).backup, !mount));
  });
}

/** Suggests a new name for a restored guest, or returns "" if its original name is free. */
export function suggestName(name: string | undefined, guests: Pick<Guest, "name">[]): string {
  const taken = new Set(guests.map((guest) => guest.name));
  if (!name || !taken.has(name)) return "";
  const [host = "", ...domain] = name.split(".");
  for (let number = 1; ; number++) {
    // A label of a host name has at most 63 characters.
    const candidate = [`${host.slice(0, 50)}-restored${number > 1 ? number : ""}`, ...domain].join(".");
    if (!taken.has(candidate)) return candidate;
  }
}

/** The static addresses of a container's NICs and of a VM's cloud-init settings. */
export function staticAddresses(config: Config): string[] {
  return Object.entries(config)
    .filter(([key]) => /^(net|ipconfig)\d+$/.test(key))
    .flatMap(([, value = ""]) =>
      [...value.matchAll(/(?:^|,)ip6?=([\da-f.:]+)\//gi)].flatMap((match) => match[1] ?? []),
    );
}

export interface RestoreValues {
  vmid: number | string;
  replace: boolean;
  /** "" restores each disk to its original storage. */
  storage: string;
  name: string;
  pool: string;
  unique: boolean;
  /** Whether the settings that referred to the guest are restored too. */
  references: boolean;
  start: boolean;
  bwlimit: number | string;
}

export const typeOf = (backup: Pick<Backup, "subtype">): Guest["type"] => (backup.subtype === "lxc" ? "lxc" : "qemu");

/** The parameters that create a guest from a backup. Only a confirmed replacement sends force. */
export function restoreParams(backup: Pick<Backup, "subtype" | "volid">, values: RestoreValues): Params {
  const name = values.name.trim() || undefined;
  return {
    ...(backup.subtype === "lxc"
      ? { ostemplate: backup.volid, restore: true, hostname: name }
      : { archive: backup.volid, name }),
    vmid: values.vmid,
    force: values.replace || undefined,
    storage: values.storage || undefined,
    pool: (!values.replace && values.pool) || undefined,
    unique: values.unique || undefined,
    "guest-only": (!values.replace && !values.references) || undefined,
    start: values.start || undefined,
    bwlimit: values.bwlimit === "" ? undefined : values.bwlimit,
  };
}
