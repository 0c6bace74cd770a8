import { ActionIcon, Checkbox, Input, VisuallyHidden } from "@mantine/core";
import { IconArrowDown, IconArrowUp } from "@tabler/icons-react";
import { useState } from "react";

import { t } from "@/i18n";

import { type Config, driveKind, drives, keysOf } from "./config";
import type { ControlProps } from "./fields";
import classes from "./hardware.module.css";
import { driveSummary, nicSummary } from "./summaries";

export function deviceName(config: Config, slot: string): string {
  if (!config[slot]) return slot;
  if (slot.startsWith("net")) return `NIC ${slot}`;
  const kind = driveKind(config, slot);
  if (kind === "cloudinit") return t("Cloud-init drive {{slot}}", { slot });
  return kind === "cdrom" ? t("CD drive {{slot}}", { slot }) : t("Disk {{slot}}", { slot });
}

/** The value lists the selected slots in order, separated by semicolons. */
export function BootOrder({ config, value, onChange, error, label, ...rest }: ControlProps & { config: Config }) {
  const selected = value.split(";").filter((slot) => config[slot]);
  const bootable = [...drives(config, "disk"), ...drives(config, "cdrom"), ...keysOf(config, "net")];
  const [arranged, setArranged] = useState(selected);
  // Unselected devices keep their place, and the selected ones always appear in the order of the value.
  const queue = [...selected];
  const slots = [...new Set([...arranged, ...selected, ...bootable])]
    .filter((slot) => config[slot])
    .map((slot) => (selected.includes(slot) ? (queue.shift() ?? slot) : slot));
  const [announcement, setAnnouncement] = useState("");
  const update = (order: string[], chosen: string[]) => {
    setArranged(order);
    onChange(order.filter((slot) => chosen.includes(slot)).join(";"));
  };
  const moveButton = (slot: string, to: number, name: string, Arrow: typeof IconArrowUp) => {
    const possible = to >= 0 && to < slots.length;
    const move = () => {
      update(slots.filter((other) => other !== slot).toSpliced(to, 0, slot), selected);
      setAnnouncement(t("{{name}} is now at position {{position}}", { name: slot, position: to + 1 }));
    };
    // A disabled button would lose the keyboard focus when its row reaches the end.
    return (
      <ActionIcon aria-label={name} aria-disabled={!possible} onClick={possible ? move : undefined}>
        <Arrow size={16} aria-hidden />
      </ActionIcon>
    );
  };
  return (
    <Input.Wrapper error={error} description={rest.description}>
      <ol className={classes.bootList} aria-label={label} style={{ marginBottom: 6 }}>
        {slots.map((slot, index) => (
          <li key={slot}>
            <Checkbox
              flex={1}
              label={deviceName(config, slot)}
              description={slot.startsWith("net") ? nicSummary(config, slot) : driveSummary(config, slot)}
              checked={selected.includes(slot)}
              onChange={({ target }) =>
                update(slots, target.checked ? [...selected, slot] : selected.filter((other) => other !== slot))
              }
              data-path={index === 0 ? rest["data-path"] : undefined}
              data-autofocus={index === 0 || undefined}
            />
            {moveButton(slot, index - 1, t("Move {{name}} up", { name: slot }), IconArrowUp)}
            {moveButton(slot, index + 1, t("Move {{name}} down", { name: slot }), IconArrowDown)}
          </li>
        ))}
      </ol>
      <VisuallyHidden aria-live="polite">{announcement}</VisuallyHidden>
    </Input.Wrapper>
  );
}
