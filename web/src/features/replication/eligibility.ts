import { type Guest, type GuestConfig, type NodeStorage, useCan, useGet, useGuestConfig, useResources } from "@/api";
import { driveKind, isOn, properties, storageOf, toConfig, volumeKeys } from "@/features/hardware/config";
import { t } from "@/i18n";

import type { JobConfig } from "./jobs";

export interface LocalDisk {
  key: string;
  /** "" for a device or a file that is on no storage. */
  storage: string;
  /** The storage's type; undefined if the user may not see the storage. */
  type?: string;
}

/** The disks that a job would have to replicate: those that are neither shared nor excluded. */
export function localDisks(config: GuestConfig, storages: NodeStorage[]): LocalDisk[] {
  const values = toConfig(config);
  return volumeKeys(values).flatMap((key) => {
    const { file = "", replicate, shared } = properties(values, key);
    if (driveKind(values, key) !== "disk" || !isOn(replicate, true) || isOn(shared)) return [];
    const storage = storageOf(file);
    const known = storages.find((one) => one.storage === storage);
    return known?.shared ? [] : [{ key, storage, type: known?.plugintype }];
  });
}

/** Why a guest cannot be replicated to any node. */
export function guestObstacle(guest: Guest, disks: LocalDisk[]): string | undefined {
  if (guest.template) return t("A template does not change, so it needs no replication. Clone it instead.");
  if (disks.length === 0)
    return t("This guest has nothing to replicate: its disks are on shared storage or excluded from replication.");
  const disk = disks.find(({ storage, type }) => !storage || (type && type !== "zfspool" && type !== "dir"));
  if (!disk) return undefined;
  return t(
    "Disk {{disk}} cannot be replicated. Move it to a ZFS or directory storage, or exclude it from replication.",
    {
      disk: disk.key,
    },
  );
}

export function useJobConfigs() {
  return useGet<JobConfig[]>("/cluster/replication", undefined, { poll: 15_000 });
}

export function useMayReplicate(): boolean {
  return useCan()("/vms", "VM.Replicate");
}

/** A guest's local disks, undefined while they load, and why it cannot be replicated. */
export function useReplicable(guest: Guest) {
  const { storages } = useResources();
  const config = useGuestConfig(guest);
  const disks = config.data && localDisks(config.data, storages);
  return { config, disks, obstacle: disks && guestObstacle(guest, disks) };
}

/** Whether to suggest a first job: the guest can be replicated, has no job yet, and the user may add one. */
export function useCanReplicate(guest: Guest): boolean {
  const { hosts: nodes } = useResources();
  const { disks, obstacle } = useReplicable(guest);
  const jobs = useJobConfigs().data;
  const suitable = disks !== undefined && !obstacle && disks.every(({ type }) => type);
  return useMayReplicate() && suitable && nodes.length > 1 && jobs?.every((job) => job.guest !== guest.vmid) === true;
}
