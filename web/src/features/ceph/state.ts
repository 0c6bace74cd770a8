import { useQueries } from "@tanstack/react-query";

import { type ApiError, get, path, queryClient, useCan, useResources, waitTask } from "@/api";
import { followTask, notifyError } from "@/ui";

export type DaemonKind = "mon" | "mgr" | "osd";

export interface LocalDaemon {
  kind: DaemonKind;
  id: string;
  /** "failed" means that the daemon has exited and the agent (Sauh's per-node service) keeps restarting it. */
  state: "running" | "stopped" | "failed";
  memory?: number;
  device?: string;
}

export type Daemon = LocalDaemon & { node: string };

/** The Ceph state that a node can report without contacting a monitor. */
export interface LocalState {
  installed: boolean;
  initialized: boolean;
  /** The node is a client of a Ceph cluster that Sauh does not manage. */
  external: boolean;
  network?: string;
  cluster_network?: string;
  size?: number;
  min_size?: number;
  small: boolean;
  daemons: LocalDaemon[];
}

export interface CephNode {
  name: string;
  online: boolean;
  /** Missing while it loads, and if the node does not respond. */
  state?: LocalState;
  pending: boolean;
}

export const cephPath = (node: string) => path`/nodes/${node}/ceph`;

/** The Ceph endpoints of the node that serves this page. */
export const here = cephPath("localhost");

export const daemonName = ({ kind, id }: Pick<Daemon, "kind" | "id">) => `${kind}.${id}`;

export function readLocalState(node: string): Promise<LocalState> {
  return get(`${cephPath(node)}/status`, { local: true });
}

/** The state of Ceph on every node, and all their daemons. */
export function useCephNodes(): { nodes: CephNode[]; daemons: Daemon[]; loading: boolean } {
  const resources = useResources();
  const results = useQueries({
    queries: resources.nodes.map(({ node, status }) => ({
      queryKey: [`${cephPath(node)}/status`, { local: true }],
      queryFn: () => readLocalState(node),
      refetchInterval: 4000,
      meta: { live: true },
      enabled: status === "online",
    })),
  });
  const nodes = resources.nodes.map(({ node, status }, index) => {
    const online = status === "online";
    const result = results[index];
    const state = online && !result?.isError ? result?.data : undefined;
    return { name: node, online, state, pending: online && !result?.isFetched };
  });
  return {
    nodes,
    daemons: nodes.flatMap(({ name, state }) => (state?.daemons ?? []).map((daemon) => ({ ...daemon, node: name }))),
    loading: resources.query.isPending || nodes.some(({ pending }) => pending),
  };
}

export function useMayModify(): boolean {
  return useCan()("/", "Sys.Modify");
}

/** Every query of Ceph itself starts a process on the node, so cluster events do not refresh it. */
export const expensive = { live: false };

export function refreshCeph(): void {
  void queryClient.invalidateQueries({ predicate: ({ queryKey }) => String(queryKey[0]).includes("/ceph/") });
}

/** Like followTask, and reloads Ceph's data when the change is complete. */
export function change(title: string, request: Promise<unknown>): Promise<void> {
  waitTask(request).then(refreshCeph, refreshCeph);
  return followTask(title, request);
}

/** Like run, and reloads Ceph's data when the change is complete. */
export function runChange(title: string, request: Promise<unknown>): void {
  change(title, request).catch((error: ApiError) => notifyError(title, error));
}
