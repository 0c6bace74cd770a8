// The choices that every new guest needs: its node, its ID and its pool.
import { byName, type ClusterNode, freeMemory, type Guest, holds, useCan, useGet, useResources } from "@/api";
import { diskContent } from "@/features/hardware/choices";
import { gib } from "@/features/hardware/config";
import { t } from "@/i18n";
import { type Choice, formatBytes, pick } from "@/ui";

/** In whole GiB, so that the default does not alternate between nodes with about the same load. */
const roughlyFree = (node: ClusterNode) => Math.round((freeMemory(node) ?? 0) / gib);

function nodeChoice(one: ClusterNode): Choice {
  const [node, free] = [one.node, freeMemory(one)];
  return {
    value: node,
    label: free === undefined ? node : t("{{node}} ({{size}} of memory free)", { node, size: formatBytes(free) }),
  };
}

/** The online nodes that can read the source, and the chosen one. The default has a storage and the most free memory. */
export function useNodes(type: Guest["type"], wanted: string | undefined, withSource: string[] | undefined) {
  const { hosts, storages } = useResources();
  const hasStorage = ({ node }: ClusterNode) =>
    Number(storages.some((one) => one.node === node && holds(one, diskContent(type))));
  const ranked = hosts
    .filter(({ node, status }) => status === "online" && (withSource?.includes(node) ?? true))
    .sort((a, b) => hasStorage(b) - hasStorage(a) || roughlyFree(b) - roughlyFree(a));
  return {
    nodes: ranked.toSorted((a, b) => byName(a.node, b.node)).map(nodeChoice),
    node: pick(
      wanted,
      ranked.map(({ node }) => node),
    ),
  };
}

/** The ID and the pool of a new guest, and what they allow the user to do with it. */
export function useIdentity(edits: { vmid?: string; pool?: string }) {
  const can = useCan();
  const nextId = useGet<string>("/cluster/nextid");
  const vmid = edits.vmid || String(nextId.data ?? "");
  const pools = useResources()
    .pools.map(({ pool }) => pool)
    .filter((pool) => can(`/pool/${pool}`, "VM.Allocate", "Pool.Allocate"));
  // Some users may create guests only in a pool.
  const poolOptional = can(`/vms/${vmid}`, "VM.Allocate") || pools.length === 0;
  const pool = pick(edits.pool, poolOptional ? ["", ...pools] : pools);
  const may = (privilege: string) => can(`/vms/${vmid}`, privilege) || (pool !== "" && can(`/pool/${pool}`, privilege));
  return { nextId, vmid, pool, pools, poolOptional, mayStart: may("VM.PowerMgmt"), mayHa: can("/", "Sys.Console") };
}
