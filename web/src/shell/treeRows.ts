import { type ClusterNode, type Guest, isBootTest, type NodeStorage } from "@/api";

export type TreeRow = { key: string } & (
  | { kind: "node"; node: ClusterNode; open: boolean; guests: number }
  | { kind: "guest"; guest: Guest }
  | { kind: "storage"; storage: NodeStorage }
);

/** Flattens the tree: each node, then its guests and storages unless it is closed. */
export function treeRows(
  nodes: ClusterNode[],
  guests: Guest[],
  storages: NodeStorage[],
  closed: readonly string[],
): TreeRow[] {
  const rows: TreeRow[] = [];
  for (const node of nodes) {
    const own = guests.filter((guest) => guest.node === node.node && !isBootTest(guest));
    const open = !closed.includes(node.node);
    rows.push({ key: `node/${node.node}`, kind: "node", node, open, guests: own.length });
    if (!open) continue;
    for (const guest of own) rows.push({ key: `guest/${guest.vmid}`, kind: "guest", guest });
    for (const storage of storages.filter((one) => one.node === node.node))
      rows.push({ key: `storage/${node.node}/${storage.storage}`, kind: "storage", storage });
  }
  return rows;
}
