import { type Guest, guestPath, useGet } from "@/api";

/** The entry named "current" is the guest's present state. */
export interface Snapshot {
  name: string;
  description?: string;
  parent?: string;
  snaptime?: number;
  vmstate?: number;
  /** Set while an operation on the snapshot is unfinished. */
  snapstate?: string;
}

export function useSnapshots(guest: Guest) {
  return useGet<Snapshot[]>(`${guestPath(guest)}/snapshot`, undefined, { poll: 15_000 });
}

/** Orders snapshots below their parents, the oldest first. The depth grows only where the history branches. */
export function snapshotTree(snapshots: Snapshot[]): (Snapshot & { depth: number })[] {
  const names = new Set(snapshots.map(({ name }) => name));
  const sorted = snapshots.toSorted((a, b) => (a.snaptime ?? Infinity) - (b.snaptime ?? Infinity));
  const below = (parent: string | undefined, depth: number): (Snapshot & { depth: number })[] => {
    const children = sorted.filter((one) => (names.has(one.parent ?? "") ? one.parent : undefined) === parent);
    // The newest child continues its parent's line, and the others branch off.
    return children.flatMap((child, index) => {
      const own = index === children.length - 1 ? depth : depth + 1;
      return [{ ...child, depth: own }, ...below(child.name, own)];
    });
  };
  return below(undefined, 0);
}
