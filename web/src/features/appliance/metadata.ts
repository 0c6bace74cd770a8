import { byName } from "@/api";

export interface Warning {
  type: string;
  key?: string;
  value?: string;
  message: string;
}

/** The response of import-metadata. */
export interface Metadata {
  "create-args": Record<string, string | number>;
  /** A new EFI disk is 1. */
  disks: Record<string, { volid: string; size: number } | 1>;
  "empty-disks"?: Record<string, number>;
  net: Record<string, { model: string; network?: string }>;
  warnings: Warning[];
}

export interface Disk {
  key: string;
  size: number;
  /** Missing if the disk starts empty. */
  volid?: string;
}

/** The hard disks, without the EFI disk. */
export function disksOf(metadata: Metadata): Disk[] {
  return [
    ...Object.entries(metadata.disks).flatMap(([key, disk]) => (disk === 1 ? [] : [{ key, ...disk }])),
    ...Object.entries(metadata["empty-disks"] ?? {}).map(([key, size]) => ({ key, size })),
  ].sort((a, b) => byName(a.key, b.key));
}

/** The parameters for the disks and NICs of the new guest. A NIC without a bridge is left out. */
export function deviceParams(metadata: Metadata, storage: string, bridgeOf: (nic: string) => string) {
  const params: Record<string, string> = {};
  for (const { key, size, volid } of disksOf(metadata))
    params[key] = `${storage}:${volid ? `0,import-from=${volid}` : size / 1024 ** 3},discard=on`;
  if (metadata.disks.efidisk0) params.efidisk0 = `${storage}:1,efitype=4m`;
  for (const [key, { model }] of Object.entries(metadata.net))
    if (bridgeOf(key)) params[key] = `${model},bridge=${bridgeOf(key)}`;
  return params;
}
