import { type Guest, path, splitList, useCan, useGet } from "@/api";
import { plural, t } from "@/i18n";

import type { StoredRetention } from "./retention";

export interface Job {
  id: string;
  schedule?: string;
  enabled?: 0 | 1;
  comment?: string;
  /** The job backs up only the guests that are on this node. */
  node?: string;
  vmid?: string;
  pool?: string;
  all?: 0 | 1;
  exclude?: string;
  storage?: string;
  dumpdir?: string;
  mode?: string;
  compress?: string;
  bwlimit?: number;
  protected?: 0 | 1;
  remove?: 0 | 1;
  "prune-backups"?: StoredRetention;
  "notes-template"?: string;
  "repeat-missed"?: 0 | 1;
  "notification-mode"?: string;
  mailnotification?: string;
  "next-run"?: number;
  "last-run"?: number;
  /** OK, running, or an error. */
  "last-status"?: string;
  /** Why the job cannot run. */
  problem?: string;
}

export const jobPath = (id: string) => path`/cluster/backup/${id}`;

export const isEnabled = (job: Job) => job.enabled !== 0;

/** A user without Sys.Audit cannot read the jobs, and gets no data. */
export function useJobs() {
  return useGet<Job[]>("/cluster/backup", undefined, { enabled: useCan()("/", "Sys.Audit") });
}

/** The guests that no enabled job can back up. It needs Sys.Audit, like useJobs. */
export function useUncovered() {
  const enabled = useCan()("/", "Sys.Audit");
  return useGet<Pick<Guest, "vmid" | "type">[]>("/cluster/backup-info/not-backed-up", undefined, {
    poll: 15_000,
    enabled,
  });
}

export function useMayEditJobs(): boolean {
  return useCan()("/", "Sys.Modify");
}

/** A list of exclusions implies all. */
export function selectionOf(job: Job): "all" | "pool" | "guests" {
  if (job.pool) return "pool";
  return job.all || job.exclude ? "all" : "guests";
}

/** Whether a run of the job would now include the guest. */
export function covers(job: Job, guest: Pick<Guest, "vmid" | "node" | "pool">): boolean {
  if (job.node && job.node !== guest.node) return false;
  const lists = (list?: string) => splitList(list).includes(String(guest.vmid));
  return { pool: job.pool === guest.pool, all: !lists(job.exclude), guests: lists(job.vmid) }[selectionOf(job)];
}

export function describeSelection(job: Job): string {
  const count = (list?: string) => splitList(list).length;
  return {
    pool: t("Pool {{name}}", { name: job.pool ?? "" }),
    all: job.exclude ? t("All guests except {{count}}", { count: count(job.exclude) }) : t("All guests"),
    guests: plural(count(job.vmid), "{{count}} guest", "{{count}} guests"),
  }[selectionOf(job)];
}
