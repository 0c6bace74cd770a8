import type { Params } from "@/api";

import type { CephStatus } from "../reports";
import type { Daemon } from "../state";

/** The user's choices. Fields that map to API parameters have the same names. */
export interface Plan {
  network: string;
  "cluster-network": string;
  small: boolean;
  monitors: string[];
  managers: string[];
  /** The disks that become OSDs, by node. */
  disks: Record<string, string[]>;
  name: string;
  size: number;
  min_size: number;
}

/** The observed state of the cluster. `status` is missing while no monitor responds. */
export interface Facts {
  initialized: boolean;
  daemons: Daemon[];
  storages: string[];
  status?: CephStatus;
}

export interface Step {
  id: string;
  kind: "init" | "mon" | "mgr" | "osd" | "pool" | "ready";
  node: string;
  disk?: string;
  /** The POST request below the node's Ceph path. A step without one only waits until it is done. */
  request?: { segments: string[]; params?: Params };
  done: (facts: Facts) => boolean;
}

/** Whether guests can use all placement groups. Warnings, such as a clock skew, do not keep the setup waiting. */
function isReady({ osdmap, pgmap, mgrmap }: CephStatus): boolean {
  const active = (pgmap.pgs_by_state ?? []).filter(({ state_name }) => state_name.startsWith("active"));
  const count = active.reduce((sum, state) => sum + state.count, 0);
  return mgrmap.available && osdmap.num_up_osds > 0 && count > 0 && count === pgmap.num_pgs;
}

/**
 * Returns the steps of a plan in phases. A phase starts when the previous one is done, and its nodes work in parallel.
 * Progress is never stored: each step determines from the observed state whether it is done.
 */
export function phasesOf(plan: Plan): Step[][] {
  const { network, small, size, min_size, name } = plan;
  const node = plan.monitors[0] ?? "localhost";
  const exists = ({ daemons }: Facts, kind: string, on: string, disk?: string) =>
    daemons.some((daemon) => daemon.kind === kind && daemon.node === on && daemon.device === disk);
  const daemon = (kind: "mon" | "mgr", on: string): Step => ({
    id: `${kind} ${on}`,
    kind,
    node: on,
    request: { segments: [kind, on] },
    done: (facts) => exists(facts, kind, on) && (kind === "mgr" || !!facts.status?.quorum_names.includes(on)),
  });
  const osd = (on: string, disk: string): Step => ({
    id: `osd ${on} ${disk}`,
    kind: "osd",
    node: on,
    disk,
    request: { segments: ["osd"], params: { dev: disk } },
    done: (facts) => exists(facts, "osd", on, disk),
  });
  const settings = { network, "cluster-network": plan["cluster-network"] || undefined, small, size, min_size };
  const init: Step = {
    id: "init",
    kind: "init",
    node,
    request: { segments: ["init"], params: settings },
    done: (facts) => facts.initialized,
  };
  const pool: Step = {
    id: "pool",
    kind: "pool",
    node,
    request: { segments: ["pool"], params: { name, size, min_size, add_storages: true } },
    done: (facts) => facts.storages.includes(name),
  };
  const ready: Step = {
    id: "ready",
    kind: "ready",
    node,
    done: (facts) => pool.done(facts) && facts.status !== undefined && isReady(facts.status),
  };
  return [
    [init],
    // Each monitor joins the ones before it.
    ...plan.monitors.map((on) => [daemon("mon", on)]),
    [
      ...plan.managers.map((on) => daemon("mgr", on)),
      ...Object.entries(plan.disks).flatMap(([on, disks]) => disks.map((disk) => osd(on, disk))),
    ],
    [pool],
    [ready],
  ];
}

const storageKey = "sauh.ceph.setup";

/** The plan of a setup that was started in this browser and has not finished. */
export function savedPlan(): Plan | undefined {
  const text = localStorage.getItem(storageKey);
  return text ? (JSON.parse(text) as Plan) : undefined;
}

export function savePlan(plan: Plan | undefined): void {
  if (plan) localStorage.setItem(storageKey, JSON.stringify(plan));
  else localStorage.removeItem(storageKey);
}
