import { IconAlertTriangle } from "@tabler/icons-react";
import { type KeyboardEvent, memo } from "react";
import { Link } from "wouter";

import { guestLabel, splitList } from "@/api";
import { t } from "@/i18n";
import {
  formatBytes,
  formatDuration,
  formatPercent,
  formatUsage,
  GuestIcon,
  GuestStatus,
  HaStatus,
  href,
  noValue,
  Tags,
} from "@/ui";

import classes from "./guestlist.module.css";
import { RowMenu } from "./RowMenu";
import { hasUsage, type Row } from "./rows";

interface GuestRowProps {
  row: Row;
  withNode: boolean;
  withMenu: boolean;
  /** Undefined if rows cannot be selected. */
  selected: boolean | undefined;
  onToggle: (vmid: number, on: boolean, range: boolean) => void;
  onKeyDown: (event: KeyboardEvent, vmid: number) => void;
}

/** The first tags, as many as fit the column at its usual width, and the number of the others. */
function FirstTags({ tags }: { tags: string | undefined }) {
  const all = splitList(tags);
  const shown = all.slice(0, all.slice(0, 2).join("").length <= 10 ? 2 : 1);
  return (
    <>
      <Tags tags={shown.join(";")} nowrap />
      {all.length > shown.length && <small>+{all.length - shown.length}</small>}
    </>
  );
}

/** The cells of one guest. A row is reused for other guests; a key keeps its checkbox from carrying over. */
export const GuestRow = memo(function GuestRow(props: GuestRowProps) {
  const { row, withNode, withMenu, selected, onToggle, onKeyDown } = props;
  const { guest, ips } = row;
  const active = hasUsage(guest);
  const conflict =
    row.conflicts.length > 0 &&
    t("Another running guest also uses {{addresses}}.", { addresses: row.conflicts.join(", ") });
  const dash = <span className={classes.dim}>{noValue}</span>;
  return (
    <>
      {selected !== undefined && (
        <div role="cell" data-column="select">
          <label>
            <input
              key={guest.vmid}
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
        {conflict && (
          <span role="img" aria-label={conflict} title={conflict}>
            <IconAlertTriangle size={14} color="var(--warn)" aria-hidden />
          </span>
        )}
        <Link href={href.guest(guest.vmid)} title={guest.name}>
          <GuestIcon guest={guest} size={14} /> {guest.name}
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
        <FirstTags tags={guest.tags} />
      </div>
      <div role="cell" data-column="ha">
        {guest.hastate ? <HaStatus state={guest.hastate} /> : dash}
      </div>
      <div role="cell" data-column="cpu">
        {active ? formatPercent(guest.cpu) : dash}
      </div>
      <div role="cell" data-column="memory" title={formatUsage(guest.mem, guest.maxmem)}>
        {active ? formatBytes(guest.mem) : dash}
      </div>
      <div role="cell" data-column="uptime">
        {active ? formatDuration(guest.uptime < 60 ? guest.uptime : guest.uptime - (guest.uptime % 60)) : dash}
      </div>
      <div role="cell" data-column="actions">
        {withMenu && <RowMenu guest={guest} />}
      </div>
    </>
  );
});
