import { type GetOptions, path, type Query, useGet } from "@/api";
import { t } from "@/i18n";
import { formatBytes } from "@/ui";

export interface Disk {
  devpath: string;
  /** Set for a partition. */
  parent?: string;
  type: string;
  size: number;
  gpt: 0 | 1;
  mounted?: 1;
  /** What the disk holds; missing if it is unused. */
  used?: string;
  vendor?: string;
  model?: string;
  serial?: string;
}

/** The path segment of a kind of pool. */
export type PoolKind = "zfs" | "lvm" | "lvmthin" | "directory";

export function disksPath(node: string, below: string): string {
  return path`/nodes/${node}/disks/` + below;
}

/** Each request runs a program on the node, and disks rarely change without a task. */
export const slowPoll: GetOptions = { poll: 15_000 };

/** A node's disks, each followed by its partitions. */
export function useDisks(node: string): Query<Disk[]> {
  return useGet(disksPath(node, "list"), { "include-partitions": true, skipsmart: true }, slowPoll);
}

export function diskType(disk: Disk): string {
  if (disk.parent) return t("Partition");
  return disk.type === "nvme" ? "NVMe" : disk.type.toUpperCase();
}

/** Drops the API's placeholder for a missing value. */
const known = (value?: string) => (value === "unknown" ? undefined : value);

export function diskModel(disk: Disk): string {
  return [disk.vendor, disk.model].filter(known).join(" ");
}

export function diskSerial(disk: Disk): string | undefined {
  return known(disk.serial);
}

export function describeDisk(disk: Disk): string {
  return [formatBytes(disk.size), diskType(disk), diskModel(disk), diskSerial(disk)].filter(Boolean).join(" · ");
}
