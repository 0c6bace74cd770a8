import { ActionIcon, UnstyledButton } from "@mantine/core";
import { useLocalStorage } from "@mantine/hooks";
import { IconChevronRight, IconDatabase, IconTemplate } from "@tabler/icons-react";
import { useVirtualizer } from "@tanstack/react-virtual";
import { type KeyboardEvent, useMemo, useRef, useState } from "react";
import { Link } from "wouter";
import { useLocationProperty } from "wouter/use-browser-location";

import { type ClusterNode, useHaNodes, useResources } from "@/api";
import { t } from "@/i18n";
import { Dot, formatNumber, GuestIcon, guestState, href, nodeModeLabel } from "@/ui";
import ui from "@/ui/ui.module.css";

import classes from "./shell.module.css";
import { type TreeRow, treeRows } from "./treeRows";

const rowHeight = 28;

function NodeContent({ node, guests }: { node: ClusterNode; guests: number }) {
  // The tree is on every page and events report a change, so polling is only a fallback.
  const mode = useHaNodes(30_000)(node.node)?.mode;
  const online = node.status === "online";
  const defaultDetail = node.witness ? t("Witness") : formatNumber(guests);
  const detail = mode ? nodeModeLabel(mode) : defaultDetail;
  return (
    <>
      <Dot tone={!online ? "bad" : mode ? "warn" : "good"} label={online ? t("Online") : t("Offline")} />
      <strong className={classes.name}>{node.node}</strong>
      <small>{online ? detail : t("Offline")}</small>
    </>
  );
}

function RowContent({ row }: { row: TreeRow }) {
  if (row.kind === "node") return <NodeContent node={row.node} guests={row.guests} />;
  if (row.kind === "storage")
    return (
      <>
        <IconDatabase size={13} aria-label={t("Storage")} />
        <span className={classes.name}>{row.storage.storage}</span>
        {row.storage.status !== "available" && <Dot tone="warn" label={t("Unavailable")} />}
      </>
    );
  return (
    <>
      {row.guest.template ? <IconTemplate size={13} aria-label={t("Template")} /> : <Dot {...guestState(row.guest)} />}
      <GuestIcon guest={row.guest} size={14} />
      <span className={classes.name}>{row.guest.name}</span>
      <small>{row.guest.vmid}</small>
    </>
  );
}

/** Nodes with their guests and storages. It is one tab stop; the arrow keys move within it. */
export function Tree({ page }: { page: string }) {
  const { nodes, guests, storages } = useResources();
  const [closed, setClosed] = useLocalStorage<string[]>({ key: "sauh.closedNodes", defaultValue: [] });
  // Each node repeats the shared storages, which would push the later nodes off the screen.
  const [withStorages, setWithStorages] = useLocalStorage({ key: "sauh.treeStorages", defaultValue: false });
  const rows = useMemo(
    () => treeRows(nodes, guests, withStorages ? storages : [], closed),
    [nodes, guests, storages, withStorages, closed],
  );
  const [focused, setFocused] = useState(0);
  // Other parameters, such as a list's filter, change with each keystroke and must not render the tree again.
  const storageNode = useLocationProperty(() => new URLSearchParams(location.search).get("node"));
  const scroller = useRef<HTMLDivElement>(null);
  const list = useVirtualizer({
    count: rows.length,
    getScrollElement: () => scroller.current,
    estimateSize: () => rowHeight,
    overscan: 8,
  });
  const items = list.getVirtualItems();
  const tabStop = items.some((item) => item.index === focused) ? focused : items[0]?.index;

  // Going from guest to guest, or from node to node, keeps the tab.
  const [, section, id, tab] = page.split("/");
  const target = (row: TreeRow): [string, boolean] => {
    if (row.kind === "node") {
      const here = section === "nodes";
      return [href.node(row.node.node, here ? tab : ""), here && id === row.node.node];
    }
    if (row.kind === "guest") {
      const here = section === "guests";
      return [href.guest(row.guest.vmid, here ? tab : ""), here && id === String(row.guest.vmid)];
    }
    const { storage, node } = row.storage;
    return [href.storage(storage, node), section === "storage" && id === storage && storageNode === node];
  };
  const setOpen = (node: string, open: boolean) =>
    setClosed(closed.filter((one) => one !== node).concat(open ? [] : [node]));

  const onKeyDown = (event: KeyboardEvent, index: number, row: TreeRow) => {
    if (row.kind === "node" && (event.key === "ArrowLeft" || event.key === "ArrowRight"))
      return setOpen(row.node.node, event.key === "ArrowRight");
    const next = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: rows.length - 1 }[event.key];
    if (next === undefined || !rows[next]) return;
    event.preventDefault();
    list.scrollToIndex(next);
    const focus = () => scroller.current?.querySelector<HTMLElement>(`a[data-index="${next}"]`)?.focus();
    focus();
    requestAnimationFrame(focus);
  };

  return (
    <nav className={classes.tree} aria-label={t("Resources")}>
      <div>
        <div className={ui.label}>{t("Resources")}</div>
        <ActionIcon
          size={24}
          variant={withStorages ? "default" : undefined}
          aria-pressed={withStorages}
          aria-label={t("Show storages")}
          title={t("Show storages")}
          onClick={() => setWithStorages(!withStorages)}
        >
          <IconDatabase size={14} aria-hidden />
        </ActionIcon>
      </div>
      <div ref={scroller} className={classes.treeScroll}>
        <div style={{ height: list.getTotalSize(), position: "relative" }}>
          {items.map(({ index, start }) => {
            const row = rows[index];
            if (!row) return null;
            const [to, current] = target(row);
            return (
              <div key={row.key} className={classes.treeRow} style={{ top: start, height: rowHeight }}>
                {row.kind === "node" && (
                  <UnstyledButton
                    className={classes.toggle}
                    tabIndex={-1}
                    aria-expanded={row.open}
                    aria-label={t("Guests and storages of {{node}}", { node: row.node.node })}
                    onClick={() => setOpen(row.node.node, !row.open)}
                  >
                    <IconChevronRight size={13} aria-hidden />
                  </UnstyledButton>
                )}
                <Link
                  href={to}
                  className={classes.item}
                  data-kind={row.kind}
                  data-index={index}
                  tabIndex={index === tabStop ? 0 : -1}
                  aria-current={current ? "page" : undefined}
                  onFocus={() => setFocused(index)}
                  onKeyDown={(event) => onKeyDown(event, index, row)}
                >
                  <RowContent row={row} />
                </Link>
              </div>
            );
          })}
        </div>
      </div>
    </nav>
  );
}
