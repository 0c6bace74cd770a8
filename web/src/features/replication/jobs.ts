import { useQuery } from "@tanstack/react-query";

import { type ApiError, get, type Guest, path, type Query, useOnlineNodes, useSession } from "@/api";

export interface JobConfig {
  id: string;
  guest: number;
  jobnum: number;
  /** The guest's node; missing if the guest no longer exists. */
  source?: string;
  target: string;
  mode?: "scheduled" | "sync";
  strict?: 0 | 1;
  schedule?: string;
  rate?: number;
  "max-loss"?: number;
  comment?: string;
  disable?: 0 | 1;
  remove_job?: string;
}

/** Times are Unix seconds, and 0 means never. */
export interface Job extends JobConfig {
  last_sync: number;
  next_sync: number;
  duration: number;
  bytes: number;
  fail_count: number;
  error?: string;
  /** The reason why the job is not running. */
  rests?: string;
  /** The guest has no local disks any more. */
  needless?: 1;
  /** Set while a sync runs. */
  pid?: number;
  /** Set only for a synchronous job. Unless the job is in sync, last_sync is the last time that it was. */
  status?: "in-sync" | "syncing" | "stale";
  /** The guest is paused, because the job is in strict mode and its replica cannot take writes. */
  paused?: 1;
}

/** A node that has just failed must not delay the jobs of the others for long. */
const nodeTimeoutMs = 3000;

/** Only a job's source knows whether it is running, but every node knows its last result. */
async function loadJobs(vmid: number | undefined, local: string, online: string[]): Promise<Job[]> {
  const configs = (await get<JobConfig[]>("/cluster/replication")).filter((job) => !vmid || job.guest === vmid);
  const sources = online.filter((node) => configs.some((job) => job.source === node));
  const lists = await Promise.all(
    sources.map((node) => get<Job[]>(path`/nodes/${node}/replication`, { guest: vmid }, nodeTimeoutMs).catch(() => [])),
  );
  const states = new Map(lists.flat().map((job) => [job.id, job]));
  const lastKnown = (id: string) =>
    get<Job>(path`/nodes/${local}/replication/${id}/status`).catch((error: ApiError) => {
      if (error.kind !== "not-found") throw error;
      return undefined;
    });
  const jobs = await Promise.all(configs.map(async ({ id }) => states.get(id) ?? lastKnown(id)));
  return jobs.filter((job) => job !== undefined).sort((a, b) => a.guest - b.guest || a.jobnum - b.jobnum);
}

/** The jobs of a guest, or all that the user may see. */
export function useJobs(guest?: Guest): Query<Job[]> {
  const local = useSession().node;
  const online = useOnlineNodes();
  return useQuery<Job[], ApiError>({
    queryKey: ["replication jobs", guest?.vmid],
    queryFn: () => loadJobs(guest?.vmid, local, online),
    refetchInterval: 3000,
    meta: { live: true },
  });
}

export const isSynchronous = (job: JobConfig) => job.mode === "sync";

export const jobPath = (id: string) => path`/cluster/replication/${id}`;

/** The path of a job on the node that runs it. */
export const sourcePath = (job: JobConfig) => path`/nodes/${job.source ?? "localhost"}/replication/${job.id}`;

/** Whether the target has a replica that a failover could use. */
export function hasReplica(job: Job): boolean {
  return job.last_sync > 0 && !job.remove_job && !job.needless && job.source !== job.target;
}
