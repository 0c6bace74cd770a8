import type { Row } from "./rows";

export interface Selection {
  ids: ReadonlySet<number>;
  /** The guest that was last changed, where the next range starts. */
  anchor?: number;
}

export const noSelection: Selection = { ids: new Set() };

/**
 * Selects or deselects the guests between `from` and `to`, in row order. If `from` is not listed, only `to` changes.
 */
export function setRange(
  selection: Selection,
  rows: Row[],
  from: number | undefined,
  to: number,
  on: boolean,
): Selection {
  const indexOf = (vmid: number | undefined) => rows.findIndex(({ guest }) => guest.vmid === vmid);
  const end = indexOf(to);
  if (end < 0) return selection;
  const start = indexOf(from) < 0 ? end : indexOf(from);
  const ids = new Set(selection.ids);
  for (const { guest } of rows.slice(Math.min(start, end), Math.max(start, end) + 1)) {
    if (on) ids.add(guest.vmid);
    else ids.delete(guest.vmid);
  }
  return { ids, anchor: to };
}

export function selectAll(rows: Row[]): Selection {
  return { ids: new Set(rows.map(({ guest }) => guest.vmid)) };
}
