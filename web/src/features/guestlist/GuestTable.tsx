import { IconArrowDown, IconArrowUp } from "@tabler/icons-react";
import { useVirtualizer } from "@tanstack/react-virtual";
import {
  type Dispatch,
  type KeyboardEvent,
  type SetStateAction,
  useCallback,
  useLayoutEffect,
  useRef,
  useState,
} from "react";

import { useCan } from "@/api";
import { t } from "@/i18n";
import ui from "@/ui/ui.module.css";

import classes from "./guestlist.module.css";
import { GuestRow } from "./GuestRow";
import { hasMenu } from "./RowMenu";
import type { ColumnId, Row, Sort } from "./rows";
import { noSelection, selectAll, type Selection, setRange } from "./selection";
import { slotAssigner } from "./slots";

const headerHeight = 36;
const rowHeight = 44;

interface GuestTableProps {
  rows: Row[];
  /** The table returns to its top when this changes. */
  view: string;
  withNode: boolean;
  sort: Sort;
  onSort: (column: ColumnId) => void;
  /** Undefined if the user may run no bulk action. */
  selection: Selection | undefined;
  selectedCount: number;
  onSelection: Dispatch<SetStateAction<Selection>>;
}

function Header({ rows, withNode, sort, onSort, selection, selectedCount, onSelection }: GuestTableProps) {
  const columns: [ColumnId, string][] = [
    ["status", t("Status")],
    ["id", t("ID")],
    ["name", t("Name")],
    ["node", t("Node")],
    ["ip", t("IP address")],
    ["tags", t("Tags")],
    ["ha", t("HA")],
    ["cpu", t("CPU")],
    ["memory", t("Memory")],
    ["uptime", t("Uptime")],
  ];
  const all = selectedCount === rows.length;
  const Arrow = sort.descending ? IconArrowDown : IconArrowUp;
  return (
    <div role="row" aria-rowindex={1} className={`${classes.header} ${ui.label}`} style={{ height: headerHeight }}>
      {selection && (
        <div role="columnheader" data-column="select">
          <label>
            <input
              type="checkbox"
              aria-label={t("Select all listed guests")}
              checked={all}
              ref={(box) => {
                if (box) box.indeterminate = selectedCount > 0 && !all;
              }}
              onChange={() => onSelection(all ? noSelection : selectAll(rows))}
            />
          </label>
        </div>
      )}
      {columns
        .filter(([id]) => withNode || id !== "node")
        .map(([id, title]) => (
          <div
            key={id}
            role="columnheader"
            data-column={id}
            aria-sort={sort.column === id ? (sort.descending ? "descending" : "ascending") : undefined}
          >
            <button type="button" onClick={() => onSort(id)}>
              {title}
              {sort.column === id && <Arrow size={12} aria-hidden />}
            </button>
          </div>
        ))}
      <div role="columnheader" data-column="actions" aria-label={t("Actions")} />
    </div>
  );
}

/**
 * Renders only the rows in view. On a row's checkbox, the arrow keys, Home and End move to another row and select on
 * the way with Shift; Ctrl+A selects all rows, and Escape none.
 */
export function GuestTable(props: GuestTableProps) {
  const { rows, view, withNode, selection, onSelection } = props;
  const scroller = useRef<HTMLDivElement>(null);
  const list = useVirtualizer({
    count: rows.length,
    getScrollElement: () => scroller.current,
    estimateSize: () => rowHeight,
    paddingStart: headerHeight,
    scrollPaddingStart: headerHeight,
    overscan: 2,
  });
  const items = list.getVirtualItems();
  const [assignSlots] = useState(slotAssigner);
  const slots = assignSlots(items.flatMap(({ index }) => rows[index]?.guest.vmid ?? []));
  const can = useCan();
  const lastView = useRef(view);
  useLayoutEffect(() => {
    if (lastView.current !== view) scroller.current?.scrollTo({ top: 0 });
    lastView.current = view;
  }, [view]);

  // The callbacks of the rows stay the same when the list changes, so that unchanged rows are not rendered again.
  const current = useRef(rows);
  useLayoutEffect(() => {
    current.current = rows;
  }, [rows]);
  const onToggle = useCallback(
    (vmid: number, on: boolean, range: boolean) =>
      onSelection((old) => setRange(old, current.current, range ? old.anchor : vmid, vmid, on)),
    [onSelection],
  );
  const onKeyDown = useCallback(
    (event: KeyboardEvent, vmid: number) => {
      const listed = current.current;
      if (event.key === "Escape") return onSelection(noSelection);
      if (event.key === "a" && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        return onSelection(selectAll(listed));
      }
      const index = listed.findIndex(({ guest }) => guest.vmid === vmid);
      const next = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: listed.length - 1 }[event.key];
      const target = next === undefined ? undefined : listed[next]?.guest.vmid;
      if (next === undefined || target === undefined) return;
      event.preventDefault();
      if (event.shiftKey) onSelection((old) => setRange(old, listed, vmid, target, true));
      list.scrollToIndex(next);
      const focus = () => scroller.current?.querySelector<HTMLElement>(`input[value="${target}"]`)?.focus();
      focus();
      requestAnimationFrame(focus); // a distant row exists only after the scroll
    },
    [list, onSelection],
  );

  return (
    <div ref={scroller} className={classes.scroller}>
      <div
        role="table"
        aria-label={t("Guests")}
        aria-rowcount={rows.length + 1}
        style={{ height: list.getTotalSize() }}
      >
        <Header {...props} />
        {items.map(({ index, start }) => {
          const row = rows[index];
          if (!row) return null;
          const selected = selection?.ids.has(row.guest.vmid);
          return (
            <div
              key={slots.get(row.guest.vmid)}
              role="row"
              aria-rowindex={index + 2}
              className={classes.row}
              data-selected={selected || undefined}
              style={{ top: start, height: rowHeight }}
            >
              <GuestRow {...{ row, withNode, selected, onToggle, onKeyDown }} withMenu={hasMenu(can, row.guest)} />
            </div>
          );
        })}
      </div>
    </div>
  );
}
