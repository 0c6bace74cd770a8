import type { Guest, Params } from "@/api";
import { type Config, driveKind, read, storageOf, volumeKeys } from "@/features/hardware/config";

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

export interface RestoreValues {
  vmid: number | string;
  replace: boolean;
  /** "" restores each disk to its original storage. */
  storage: string;
  name: string;
  pool: string;
  unique: boolean;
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
    start: values.start || undefined,
    bwlimit: values.bwlimit === "" ? undefined : values.bwlimit,
  };
}
