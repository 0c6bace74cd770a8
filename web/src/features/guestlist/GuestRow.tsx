import { IconDots } from "@tabler/icons-react";
import { type KeyboardEvent, memo, useDeferredValue } from "react";
import { Link } from "wouter";

import { guestLabel } from "@/api";
import { GuestActions } from "@/features/guest/GuestActions";
import { t } from "@/i18n";
import { formatBytes, formatDuration, formatPercent, GuestStatus, HaStatus, href, noValue, Tags } from "@/ui";

import classes from "./guestlist.module.css";
import { hasUsage, type Row } from "./rows";

interface GuestRowProps {
  row: Row;
  withNode: boolean;
  /** Undefined if rows cannot be selected. */
  selected: boolean | undefined;
  onToggle: (vmid: number, on: boolean, range: boolean) => void;
  onKeyDown: (event: KeyboardEvent, vmid: number) => void;
}

/** The menu costs more to render than the rest of a row, so it follows after the row has been painted. */
const RowMenu = memo(function RowMenu({ guest }: Pick<Row, "guest">) {
  const ready = useDeferredValue(true, false);
  return ready ? <GuestActions guest={guest} /> : <IconDots size={16} aria-hidden />;
});

/** The cells of one guest. */
export const GuestRow = memo(function GuestRow({ row, withNode, selected, onToggle, onKeyDown }: GuestRowProps) {
  const { guest, ips } = row;
  const active = hasUsage(guest);
  const dash = <span className={classes.dim}>{noValue}</span>;
  return (
    <>
      {selected !== undefined && (
        <div role="cell" data-column="select">
          <label>
            <input
              type="checkbox"
              value={guest.vmid}
              aria-label={t("Select {{name}}", { name: guestLabel(guest) })}
              checked={selected}
              onChange={({ currentTarget, nativeEvent }) =>
                onToggle(guest.vmid, currentTarget.checked, nativeEvent instanceof MouseEvent && nativeEvent.shiftKey)
              }
              onKeyDown={(event) => onKeyDown(event, guest.vmid)}
            />
          </label>
        </div>
      )}
      <div role="cell" data-column="status" title={guest.reason}>
        <GuestStatus guest={guest} />
      </div>
      <div role="cell" data-column="id" className={classes.dim}>
        {guest.vmid}
      </div>
      <div role="cell" data-column="name">
        <Link href={href.guest(guest.vmid)} title={guest.name}>
          {guest.name}
        </Link>
        <small>{[withNode && guest.node, ips[0]].filter(Boolean).join(" · ")}</small>
      </div>
      {withNode && (
        <div role="cell" data-column="node" title={guest.node}>
          <Link href={href.node(guest.node)}>{guest.node}</Link>
        </div>
      )}
      <div role="cell" data-column="ip" title={[...ips, ...row.macs].join("\n")}>
        <span>{ips[0] ?? dash}</span>
        {ips.length > 1 && <small>+{ips.length - 1}</small>}
      </div>
      <div role="cell" data-column="tags" title={guest.tags?.replaceAll(";", ", ")}>
        <Tags tags={guest.tags} nowrap />
      </div>
      <div role="cell" data-column="ha">
        {guest.hastate ? <HaStatus state={guest.hastate} /> : dash}
      </div>
      <div role="cell" data-column="cpu">
        {active ? formatPercent(guest.cpu) : dash}
      </div>
      <div
        role="cell"
        data-column="memory"
        title={t("{{used}} of {{total}}", { used: formatBytes(guest.mem), total: formatBytes(guest.maxmem) })}
      >
        {active ? formatBytes(guest.mem) : dash}
      </div>
      <div role="cell" data-column="uptime">
        {active ? formatDuration(guest.uptime < 60 ? guest.uptime : guest.uptime - (guest.uptime % 60)) : dash}
      </div>
      <div role="cell" data-column="actions">
        <RowMenu guest={guest} />
      </div>
    </>
  );
});
