import {
  type ClusterNode,
  freeMemory,
  type Guest,
  guestPath,
  isContainer,
  type Params,
  type Query,
  useGet,
} from "@/api";

export interface Issue {
  code: string;
  message: string;
}

export interface Target {
  node: string;
  eligible: boolean;
  reasons?: Issue[];
  warnings?: Issue[];
  replicated?: boolean;
}

export interface LocalDisk {
  key: string;
  volume: string;
  size: number;
  cdrom?: boolean;
  unused?: boolean;
}

export interface Check {
  running: boolean;
  blockers?: Issue[];
  /** The migration that is already in progress. */
  task?: string;
  targets: Target[];
  local_disks?: LocalDisk[];
  /** The HA resources that must stay on the same node. */
  dependents?: string[];
}

/** The container API uses a different name for the target storage. */
export function migrationParams(guest: Pick<Guest, "type">, { targetstorage, ...params }: Params = {}): Params {
  return { ...params, [isContainer(guest) ? "target-storage" : "targetstorage"]: targetstorage };
}

/** Each check contacts the target nodes, so cluster events do not repeat it. */
export function useCheck(
  guest: Guest,
  params?: { target: string; targetstorage: string },
  enabled = true,
): Query<{ check: Check }> {
  return useGet(`${guestPath(guest)}/migrate`, migrationParams(guest, params), { live: false, enabled });
}

/** Whether choosing another storage for the local disks may make the node eligible. */
export function needsStorage({ reasons = [] }: Target): boolean {
  return reasons.length > 0 && reasons.every(({ code }) => code === "target-storage");
}

export function isSelectable(check: Check, target: Target): boolean {
  return !check.blockers?.length && (target.eligible || needsStorage(target));
}

/** Prefers an eligible node, then one without warnings, then one with replicas, then more free memory. */
export function bestTarget(check: Check, nodes: ClusterNode[]): string | undefined {
  const free = (target: Target) => freeMemory(nodes.find(({ node }) => node === target.node)) ?? 0;
  return check.targets
    .filter((target) => isSelectable(check, target))
    .toSorted(
      (a, b) =>
        Number(b.eligible) - Number(a.eligible) ||
        (a.warnings?.length ?? 0) - (b.warnings?.length ?? 0) ||
        Number(b.replicated ?? false) - Number(a.replicated ?? false) ||
        free(b) - free(a),
    )[0]?.node;
}

/** The local disks that a migration copies. Unused volumes stay behind if all other disks are shared. */
export function copiedDisks(check: Check): LocalDisk[] {
  const disks = (check.local_disks ?? []).filter(({ cdrom, volume }) => !cdrom || volume.includes("cloudinit"));
  return disks.some(({ unused }) => !unused) ? disks : [];
}
