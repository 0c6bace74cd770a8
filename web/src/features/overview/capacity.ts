import { acceptsContent, type ClusterNode, type NodeStorage } from "@/api";

export interface Capacity {
  used: number;
  total: number;
}

function sum<T>(rows: T[], figures: (row: T) => [used: number | undefined, total: number | undefined]): Capacity {
  const result = { used: 0, total: 0 };
  for (const [used = 0, total = 0] of rows.map(figures)) {
    result.used += used;
    result.total += total;
  }
  return result;
}

/**
 * The online capacity. A shared storage is listed once for each node, and counts once. A storage that accepts no guest
 * disks does not count: it adds no space for guests, and is often a directory on another storage.
 */
export function capacity(nodes: ClusterNode[], storages: NodeStorage[]) {
  const online = nodes.filter((node) => node.status === "online");
  const distinct = new Map(
    storages
      .filter((storage) => (acceptsContent(storage, "images") || acceptsContent(storage, "rootdir")) && storage.maxdisk)
      .map((storage) => [storage.shared ? storage.storage : `${storage.storage}/${storage.node}`, storage]),
  );
  return {
    cpu: sum(online, ({ cpu = 0, maxcpu = 0 }) => [cpu * maxcpu, maxcpu]),
    memory: sum(online, ({ mem, maxmem }) => [mem, maxmem]),
    storage: sum([...distinct.values()], ({ disk, maxdisk }) => [disk, maxdisk]),
  };
}
