import { IconDots } from "@tabler/icons-react";
import { useEffect, useRef, useState } from "react";

import { type Can, type Guest, guestAcl, guestLabel } from "@/api";
import { GuestActions } from "@/features/guest/GuestActions";
import { t } from "@/i18n";

import classes from "./guestlist.module.css";

/** Whether the user has a privilege that one of the menu's actions needs. */
export function hasMenu(can: Can, guest: Guest): boolean {
  const privileges = ["VM.PowerMgmt", "VM.Console", "VM.Migrate", "VM.Clone", "VM.Allocate", "VM.Replicate"];
  return can(guestAcl(guest), ...privileges) || can("/", "Sys.Console");
}

function OpenedMenu({ guest }: { guest: Guest }) {
  const box = useRef<HTMLDivElement>(null);
  useEffect(() => {
    const button = box.current?.querySelector("button");
    if (!button || button === document.activeElement) return; // in development, effects run twice
    button.focus();
    button.click();
  }, []);
  return (
    <div ref={box} style={{ display: "contents" }}>
      <GuestActions guest={guest} />
    </div>
  );
}

const dots = <IconDots size={16} aria-hidden />;

/** A menu costs more to render than the rest of its row, so a plain button takes its place until the first click. */
export function RowMenu({ guest }: { guest: Guest }) {
  // The row may show another guest by now, whose menu must not open.
  const [usedFor, setUsedFor] = useState<number>();
  if (usedFor !== undefined && usedFor !== guest.vmid) setUsedFor(undefined);
  if (usedFor === guest.vmid) return <OpenedMenu guest={guest} />;
  return (
    <button
      type="button"
      className={classes.menuButton}
      aria-haspopup="menu"
      aria-label={t("Actions for {{name}}", { name: guestLabel(guest) })}
      onClick={() => setUsedFor(guest.vmid)}
    >
      {dots}
    </button>
  );
}
