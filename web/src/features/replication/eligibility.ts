import {
  type Guest,
  type GuestConfig,
  isActive,
  isContainer,
  type NodeStorage,
  useCan,
  useGet,
  useGuestConfig,
  useResources,
} from "@/api";
import { scheduledReplicationTypes, synchronousReplicationTypes } from "@/api/wire";
import { driveKind, isOn, properties, storageOf, toConfig, volumeKeys } from "@/features/hardware/config";
import { t } from "@/i18n";

import { isSynchronous, type JobConfig } from "./jobs";

export interface LocalDisk {
  key: string;
  /** "" for a device or a file that is on no storage. */
  storage: string;
  /** The storage's type; undefined if the user may not see the storage. */
  type?: string;
}

/** The disks that are not excluded from replication, either those on shared storages or the others. */
function includedDisks(config: GuestConfig, storages: NodeStorage[], onShared: boolean): LocalDisk[] {
  const values = toConfig(config);
  return volumeKeys(values).flatMap((key) => {
    const { file = "", replicate, shared } = properties(values, key);
    if (driveKind(values, key) !== "disk" || !isOn(replicate, true) || isOn(shared)) return [];
    const storage = storageOf(file);
    const known = storages.find((one) => one.storage === storage);
    return Boolean(known?.shared) === onShared ? [{ key, storage, type: known?.plugintype }] : [];
  });
}

/** The disks that a job would have to replicate: those that are neither shared nor excluded. */
export const localDisks = (config: GuestConfig, storages: NodeStorage[]) => includedDisks(config, storages, false);

/** The disks that a job would replicate after a move to a local storage. */
export const sharedDisks = (config: GuestConfig, storages: NodeStorage[]) => includedDisks(config, storages, true);

export function isReplicable(type: string, synchronous: boolean): boolean {
  return (synchronous ? synchronousReplicationTypes : scheduledReplicationTypes).includes(type);
}

/** Why a guest cannot be replicated to any node. */
export function guestObstacle(guest: Guest, disks: LocalDisk[], synchronous = false): string | undefined {
  if (guest.template) return t("A template does not change, so it needs no replication. Clone it instead.");
  if (disks.length === 0)
    return t("This guest has nothing to replicate: its disks are on shared storage or excluded from replication.");
  const disk = disks.find(({ storage, type }) => !storage || (type && !isReplicable(type, synchronous)));
  if (!disk) return undefined;
  if (disk.type && isReplicable(disk.type, true))
    return t("Disk {{disk}} is on LVM, which requires synchronous replication.", { disk: disk.key });
  return t(
    "Disk {{disk}} cannot be replicated. Move it to a ZFS or directory storage, or exclude it from replication.",
    {
      disk: disk.key,
    },
  );
}

const canMoveNow = (guest: Guest) => !isContainer(guest) || !isActive(guest);

/** Explains how to replicate a guest whose disks are all on shared storage. */
export function moveAdvice(guest: Guest): string {
  return canMoveNow(guest)
    ? t("The guest's disks are on shared storage. A new job can move them to a local storage, and then replicate them.")
    : t("The container's volumes are on shared storage. Shut it down, and a new job can move and replicate them.");
}

/** Why a guest with these jobs cannot have another. */
export function jobsObstacle(own: JobConfig[], synchronous: boolean): string | undefined {
  const [job] = own;
  if (!job || !(synchronous || isSynchronous(job))) return undefined;
  return isSynchronous(job)
    ? t("A synchronous job must be the guest's only job. Remove job {{id}} first.", { id: job.id })
    : t("A synchronous job must be the guest's only job. Remove job {{id}}, or turn off synchronous replication.", {
        id: job.id,
      });
}

export function useJobConfigs() {
  return useGet<JobConfig[]>("/cluster/replication", undefined, { poll: 15_000 });
}

export function useMayReplicate(): boolean {
  return useCan()("/vms", "VM.Replicate");
}

/**
 * Returns a guest's local disks (undefined while they load), and the reason if it cannot be replicated in any mode. If
 * it has no local disks, `movable` lists the disks that the user may move to a local storage now.
 */
export function useReplicable(guest: Guest) {
  const { storages } = useResources();
  const can = useCan();
  const config = useGuestConfig(guest);
  const disks = config.data && localDisks(config.data, storages);
  const mayMove = !guest.template && can(`/vms/${guest.vmid}`, "VM.Config.Disk");
  const shared = config.data && disks?.length === 0 && mayMove ? sharedDisks(config.data, storages) : [];
  const obstacle = shared.length > 0 ? moveAdvice(guest) : disks && guestObstacle(guest, disks, true);
  return { config, disks, movable: canMoveNow(guest) ? shared : [], obstacle };
}

/** Whether to suggest a first job: the guest can be replicated, has no job yet, and the user may add one. */
export function useCanReplicate(guest: Guest): boolean {
  const { hosts: nodes } = useResources();
  const { disks, obstacle } = useReplicable(guest);
  const jobs = useJobConfigs().data;
  const suitable = disks !== undefined && !obstacle && disks.every(({ type }) => type);
  return useMayReplicate() && suitable && nodes.length > 1 && jobs?.every((job) => job.guest !== guest.vmid) === true;
}
