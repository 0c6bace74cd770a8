import { type NodeStorage, splitList } from "@/api";
import type { ClusterStatus, HAStatus } from "@/api/wire";

export type Step = "nodes" | "storage" | "fencing" | "backups";

/** An undefined field has not been loaded yet. */
export interface ClusterFacts {
  cluster?: Pick<ClusterStatus, "expected_votes">;
  ha?: { nodes: Pick<NonNullable<HAStatus["nodes"]>[number], "fencing">[] | null };
  storages: Pick<NodeStorage, "shared" | "content">[];
  replications?: unknown[];
  backupJobs?: { enabled?: 0 | 1 }[];
}

/** The steps that a cluster is known to lack. */
export function missingSteps({ cluster, ha, storages, replications, backupJobs }: ClusterFacts): Step[] {
  const sharedDisks = storages.some(
    ({ shared, content }) => shared && splitList(content).some((one) => one === "images" || one === "rootdir"),
  );
  const missing: [Step, boolean | undefined][] = [
    ["nodes", cluster && cluster.expected_votes < 3],
    ["storage", !sharedDisks && replications?.length === 0],
    ["fencing", ha && !ha.nodes?.some((node) => node.fencing?.length)],
    ["backups", backupJobs?.every((job) => job.enabled === 0)],
  ];
  return missing.filter(([, lacking]) => lacking).map(([step]) => step);
}
