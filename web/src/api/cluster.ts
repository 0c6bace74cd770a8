import { useCan } from "./permissions";
import { type Query, useGet } from "./query";
import type { ClusterStatus, HANodeStatus, HAStatus } from "./wire";

/** The state of HA. A user without Sys.Audit cannot read it, and gets no data. */
export function useHaStatus(poll?: number): Query<HAStatus> {
  return useGet("/sauh/ha/status", undefined, { poll, enabled: useCan()("/", "Sys.Audit") });
}

/** The members and their votes. A user without Sys.Audit cannot read them, and gets no data. */
export function useClusterStatus(): Query<ClusterStatus> {
  return useGet("/sauh/cluster/status", undefined, { enabled: useCan()("/", "Sys.Audit") });
}

/** Returns a function that looks up a node's HA status, such as its maintenance mode. */
export function useHaNodes(poll?: number): (node: string) => HANodeStatus | undefined {
  const nodes = useHaStatus(poll).data?.nodes;
  return (node) => nodes?.find((one) => one.node === node);
}

export interface DisplayOptions {
  console?: string;
  "tag-style"?: string | Record<string, string>;
}

/** The datacenter options that concern the UI. A user without Sys.Audit cannot read them, and gets no data. */
export function useDisplayOptions(): Query<DisplayOptions> {
  return useGet("/cluster/options", undefined, { poll: false, enabled: useCan()("/", "Sys.Audit") });
}
