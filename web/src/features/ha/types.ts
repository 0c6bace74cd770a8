import type * as wire from "@/api/wire";

export interface HARecovery {
  vmid: number;
  to: string;
  recovered_ms: number;
  outcome?: string;
  outcome_ms?: number;
  replica?: boolean;
  lost_seconds?: number;
}

export interface HAFailover {
  node: string;
  epoch: number;
  last_seen_ms?: number;
  fenced_ms?: number;
  method?: string;
  shutdown?: boolean;
  guests: HARecovery[] | null;
  truncated?: boolean;
}

export interface HAFenceDevice {
  type: string;
  id: string;
  values: Record<string, string> | null;
}

export type HAStatus = wire.HAStatus & { failovers?: HAFailover[] };
export type HAPlacement = wire.HAPlacement & { restart?: boolean };
export type HAPlan = Omit<wire.HAPlan, "moves"> & { moves: HAPlacement[] | null; unmanaged?: HAPlacement[] };
export type HAFenceFile = wire.HAFenceFile & { devices?: HAFenceDevice[] };
