import { useGet } from "@/api";
import type { StorageConfig } from "@/features/storage/storages";

import { expensive, here } from "./state";

export interface HealthCheck {
  severity: string;
  summary: { message: string };
  detail?: { message: string }[];
}

export interface Health {
  status: string;
  checks?: Record<string, HealthCheck>;
}

/** The parts of `ceph status` that the UI shows. Rates are missing while they are zero. */
export interface CephStatus {
  health: Health;
  quorum_names: string[];
  monmap: { num_mons: number };
  mgrmap: { available: boolean };
  osdmap: { num_osds: number; num_up_osds: number; num_in_osds: number };
  pgmap: {
    num_pgs: number;
    pgs_by_state?: { state_name: string; count: number }[];
    bytes_used: number;
    bytes_total: number;
    read_bytes_sec?: number;
    write_bytes_sec?: number;
    read_op_per_sec?: number;
    write_op_per_sec?: number;
    recovering_bytes_per_sec?: number;
  };
}

export const statusPath = "/cluster/ceph/status";

export function useCephStatus(enabled: boolean) {
  return useGet<CephStatus>(statusPath, undefined, { ...expensive, enabled });
}

/** A root, rack, host or OSD of the CRUSH tree. */
export interface CrushItem {
  id: string;
  name: string;
  type: string;
  children?: CrushItem[];
  host?: string;
  status?: string;
  in?: 0 | 1;
  crush_weight?: number;
  device_class?: string;
  pgs?: number;
  bytes_used?: number;
  total_space?: number;
}

export interface CrushTree {
  root: { children: CrushItem[] };
}

export function useCrushTree() {
  return useGet<CrushTree>(`${here}/osd`, undefined, expensive);
}

export function osdsBelow(items: CrushItem[]): CrushItem[] {
  return items.flatMap((item) => (item.type === "osd" ? [item] : osdsBelow(item.children ?? [])));
}

/** The storages on this cluster's own Ceph, as opposed to an external one. */
export function cephStorages(storages: StorageConfig[] = []): StorageConfig[] {
  return storages.filter(({ type, monhost }) => type === "rbd" && !monhost);
}
