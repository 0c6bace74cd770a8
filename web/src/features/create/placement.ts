// The choices that every new guest needs: its node, its network, its ID and its pool.
import {
  acceptsContent,
  byName,
  type ClusterNode,
  freeMemory,
  type Guest,
  useCan,
  useGet,
  usePermissions,
  useResources,
} from "@/api";
import { diskContent, useBridges } from "@/features/hardware/choices";
import { gib } from "@/features/hardware/config";
import { t } from "@/i18n";
import { type Choice, formatBytes, pick } from "@/ui";

/** Rounds to whole GiB, so that the default does not alternate between nodes with about the same load. */
const roughlyFree = (node: ClusterNode) => Math.round((freeMemory(node) ?? 0) / gib);

function nodeChoice(one: ClusterNode): Choice {
  const [node, free] = [one.node, freeMemory(one)];
  return {
    value: node,
    label: free === undefined ? node : t("{{node}} ({{size}} of memory free)", { node, size: formatBytes(free) }),
  };
}

/**
 * The online nodes that can read the source, and the selected node. The default is the node with a suitable storage and
 * the most free memory.
 */
export function useNodes(type: Guest["type"], wanted: string | undefined, withSource: string[] | undefined) {
  const { hosts, storages } = useResources();
  const hasStorage = ({ node }: ClusterNode) =>
    Number(storages.some((one) => one.node === node && acceptsContent(one, diskContent(type))));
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

/** A row of /sauh/sdn/networks. */
interface Network {
  name: string;
  zone: string;
  type: string;
  tag?: number;
  subnet?: string;
  dhcp: boolean;
  nodes: { node: string }[];
}

/** The networks and bridges of a node that the user may use, in order of preference for a new guest in the pool. */
export function useNetworks(node: string, pool: string) {
  const can = useCan();
  const local = useBridges(node);
  const query = useGet<Network[]>("/sauh/sdn/networks", undefined, { poll: false, live: false });
  const pools = useGet<{ poolid: string; network?: string }[]>("/pools", undefined, { poll: false, live: false });
  const all = query.data ?? [];
  const rank = (one: Network) => (one.type === "vxlan" ? (one.tag ?? 0) : Number.MAX_SAFE_INTEGER);
  const usable = all
    .filter((one) => one.nodes.some((has) => has.node === node) && can(`/sdn/zones/${one.zone}/${one.name}`, "SDN.Use"))
    .sort((a, b) => rank(a) - rank(b));
  const choice = ({ name, subnet }: Network) => ({ value: name, label: subnet ? `${name} (${subnet})` : name });
  const withDhcp = usable.filter((one) => one.dhcp).map(choice);
  // An administrator's guest does not join the network of a self-service pool by default.
  const isAdministrator = can("/sdn/zones", "SDN.Use");
  const ofPool = ({ value }: { value: string }) =>
    isAdministrator && (pools.data ?? []).some(({ network }) => network === value);
  // The network of the chosen pool, or else of the nearest pool above it.
  const own = (pools.data ?? [])
    .filter(
      ({ poolid, network }) => `${pool}/`.startsWith(`${poolid}/`) && withDhcp.some(({ value }) => value === network),
    )
    .sort((a, b) => b.poolid.length - a.poolid.length)[0]?.network;
  const others = withDhcp.filter(({ value }) => value !== own);
  const bridges = [
    ...withDhcp.filter(({ value }) => value === own),
    ...others.filter((one) => !ofPool(one)),
    // The node lists only the bridges that the user may use or audit; a VLAN on one may need less than SDN.Use on it.
    ...local.bridges.filter(({ value }) => !all.some(({ name }) => name === value)),
    ...usable.filter((one) => !one.dhcp).map(choice),
    ...others.filter(ofPool),
  ];
  return {
    bridges,
    withDhcp: withDhcp.map(({ value }) => value),
    loading: local.loading || query.isLoading || pools.isLoading,
    error: local.error ?? query.error,
  };
}

/** The ID and the pool of a new guest, and what they allow the user to do with it. */
export function useIdentity(edits: { vmid?: string; pool?: string }) {
  const can = useCan();
  const nextId = useGet<string>("/cluster/nextid");
  const vmid = edits.vmid || String(nextId.data ?? "");
  const outside = can(`/vms/${vmid}`, "VM.Allocate");
  // The resource list includes a pool only with Pool.Audit, but creating a guest in the pool does not need that.
  const granted = Object.keys(usePermissions().data ?? {}).flatMap(
    (aclPath) => /^\/pool\/(.+)/.exec(aclPath)?.[1] ?? [],
  );
  const pools = [...new Set([...useResources().pools.map(({ pool }) => pool), ...granted])]
    .filter((pool) => can(`/pool/${pool}`, "VM.Allocate") || (outside && can(`/pool/${pool}`, "Pool.Allocate")))
    .sort(byName);
  // Some users may create guests only in a pool.
  const poolOptional = outside || pools.length === 0;
  const pool = pick(edits.pool, poolOptional ? ["", ...pools] : pools);
  const may = (privilege: string) => can(`/vms/${vmid}`, privilege) || (pool !== "" && can(`/pool/${pool}`, privilege));
  return { nextId, vmid, pool, pools, poolOptional, mayStart: may("VM.PowerMgmt"), mayHa: can("/", "Sys.Console") };
}
