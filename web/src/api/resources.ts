import { path } from "./client";
import { splitList } from "./properties";
import { type Query, useGet } from "./query";

export interface Guest {
  /** A VM or a container. */
  type: "qemu" | "lxc";
  vmid: number;
  name: string;
  node: string;
  /** running, stopped, paused, unknown and so on. */
  status: string;
  /** QEMU's state, if it differs from the status that the server sent. */
  qmpstatus?: string;
  /** Why the guest is in its state, if that is unusual. */
  reason?: string;
  template: 0 | 1;
  frozen?: 0 | 1;
  lock?: string;
  /** Set only for an HA-managed guest. */
  hastate?: string;
  pool?: string;
  /** Separated by semicolons; see splitList. */
  tags?: string;
  /** The fraction of maxcpu in use. */
  cpu: number;
  maxcpu: number;
  mem: number;
  maxmem: number;
  maxdisk: number;
  uptime: number;
  /** The target volume of a running disk move. This field and the next are set only on the guest's page. */
  "moving-to"?: string;
  /** The limits of a running container that its node cannot enforce, separated by commas. */
  "unenforced-limits"?: string;
}

/** The figures are missing if the node is offline or the user may not see them. */
export interface ClusterNode {
  type: "node";
  node: string;
  status: string;
  /** The node is a witness: it votes for quorum, but runs no guests. */
  witness?: 1;
  cpu?: number;
  maxcpu?: number;
  mem?: number;
  maxmem?: number;
  disk?: number;
  maxdisk?: number;
  uptime?: number;
}

/** The status of one storage on one node. */
export interface NodeStorage {
  type: "storage";
  storage: string;
  node: string;
  status: string;
  plugintype: string;
  /** Separated by commas. */
  content: string;
  shared: 0 | 1;
  disk?: number;
  avail?: number;
  maxdisk?: number;
}

export interface Pool {
  type: "pool";
  pool: string;
}

type Resource = Guest | ClusterNode | NodeStorage | Pool;

export interface Resources {
  guests: Guest[];
  nodes: ClusterNode[];
  /** The nodes that can run guests, which are all except the witnesses. */
  hosts: ClusterNode[];
  storages: NodeStorage[];
  pools: Pool[];
}

const none: Resource[] = [];
const grouped = new WeakMap<Resource[], Resources>();
export const byName = new Intl.Collator(undefined, { numeric: true }).compare;

/** The API reports a paused guest as running. */
export function withPause(guest: Guest): Guest {
  return ["paused", "suspended", "io-error"].includes(guest.qmpstatus ?? "") ? { ...guest, status: "paused" } : guest;
}

function group(rows: Resource[]): Resources {
  let result = grouped.get(rows);
  if (!result) {
    const nodes = rows.filter((row) => row.type === "node").sort((a, b) => byName(a.node, b.node));
    result = {
      guests: rows
        .filter((row): row is Guest => row.type === "qemu" || row.type === "lxc")
        .map(withPause)
        .sort((a, b) => a.vmid - b.vmid),
      nodes,
      hosts: nodes.filter(({ witness }) => !witness),
      storages: rows.filter((row) => row.type === "storage").sort((a, b) => byName(a.storage, b.storage)),
      pools: rows.filter((row) => row.type === "pool"),
    };
    grouped.set(rows, result);
  }
  return result;
}

/** Everything in the cluster that the user may see. The lists are empty until the query has loaded. */
export function useResources(): Resources & { query: Query<unknown> } {
  const query = useGet<Resource[]>("/cluster/resources", undefined, { poll: 3000 });
  return { ...group(query.data ?? none), query };
}

export function useGuest(vmid: number): Guest | undefined {
  return useResources().guests.find((guest) => guest.vmid === vmid);
}

/** A guest's configuration: memory, net0, virtio0 and so on. */
export type GuestConfig = Record<string, string | number | undefined> & { digest: string };

export function useGuestConfig(guest: Guest): Query<GuestConfig> {
  return useGet<GuestConfig>(`${guestPath(guest)}/config`, undefined, { poll: 15_000 });
}

export interface GuestAddresses {
  vmid: number;
  macs: string[];
  ips: string[];
  /** The IP and MAC addresses that another running guest has on the same network. */
  conflicts?: string[];
}

export function useGuestAddresses(enabled = true): Query<GuestAddresses[]> {
  return useGet("/sauh/guests/addresses", undefined, { poll: 10_000, enabled });
}

export function isContainer(guest: Pick<Guest, "type">): boolean {
  return guest.type === "lxc";
}

/** Whether this is the temporary guest of a backup's boot test, which is locked and has one of the highest IDs. */
export function isBootTest(guest: Pick<Guest, "lock" | "vmid">): boolean {
  return guest.lock === "create" && guest.vmid >= 999_000_000;
}

/** The API path of a guest. It changes when the guest migrates. */
export function guestPath(guest: Pick<Guest, "type" | "node" | "vmid">): string {
  return path`/nodes/${guest.node}/${guest.type}/${guest.vmid}`;
}

/** The ID of a guest as an HA resource: vm:100 or ct:100. */
export function guestSid(guest: Pick<Guest, "type" | "vmid">): string {
  return `${isContainer(guest) ? "ct" : "vm"}:${guest.vmid}`;
}

/** The ACL path of a guest. */
export function guestAcl(guest: Pick<Guest, "vmid">): string {
  return `/vms/${guest.vmid}`;
}

/** "web (100)", for titles and messages. */
export function guestLabel(guest: Pick<Guest, "name" | "vmid">): string {
  // A guest without a name is listed as "VM 100" or "CT100".
  return [`VM ${guest.vmid}`, `CT${guest.vmid}`].includes(guest.name) ? guest.name : `${guest.name} (${guest.vmid})`;
}

/** Whether the guest has a process, even a paused one. */
export function isActive(guest: Guest): boolean {
  return guest.status !== "stopped" && guest.status !== "unknown";
}

/** The online nodes that can run guests. */
export function useOnlineNodes(): string[] {
  return useResources()
    .hosts.filter(({ status }) => status === "online")
    .map(({ node }) => node);
}

export function freeMemory(node: ClusterNode | undefined): number | undefined {
  return node?.maxmem && node.mem !== undefined ? node.maxmem - node.mem : undefined;
}

/** Whether a storage is available and accepts a content type, such as images or iso. */
export function acceptsContent(storage: NodeStorage, content: string): boolean {
  return storage.status === "available" && splitList(storage.content).includes(content);
}

/** Whether a guest supports an operation (snapshot, clone or copy), and which nodes can be its target. */
export function useFeature(
  guest: Guest | undefined,
  feature: string,
  snapname?: string,
): Query<{ hasFeature: number; nodes: string[] | null }> {
  return useGet(
    guest ? `${guestPath(guest)}/feature` : "",
    { feature, snapname },
    { poll: false, enabled: guest !== undefined },
  );
}
