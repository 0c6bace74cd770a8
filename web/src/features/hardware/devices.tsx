import {
  IconCloud,
  IconDatabase,
  IconDatabaseOff,
  IconDice5,
  IconDisc,
  IconHeartbeat,
  IconNetwork,
  IconPlug,
  IconShieldLock,
  IconTerminal2,
} from "@tabler/icons-react";
import { type ComponentType } from "react";

import { type Guest, guestLabel } from "@/api";
import { t } from "@/i18n";
import { type Action, confirm, notifyError, openDialog } from "@/ui";

import { type Config, driveKind, drives, fileName, keysOf, read, storageOf } from "./config";
import { AddDiskEditor, DiskEditor, MoveEditor, ReassignEditor, ResizeEditor } from "./diskEditors";
import { CdEditor, insert } from "./driveEditors";
import { NicEditor } from "./NicEditor";
import { allKeys, updateIfUnchanged, type Versions } from "./pending";
import type { Setting } from "./SettingsTable";
import * as summaries from "./summaries";
import { RngEditor, WatchdogEditor } from "./systemEditors";

export interface Context {
  guest: Guest;
  versions: Versions;
  /** Whether the user has VM.Config.NAME. */
  may: (name: string) => boolean;
  root: boolean;
  /** The key of the disk that a task is moving. */
  moving?: string;
}

interface Device extends Omit<Setting, "keys" | "summary"> {
  summary: (config: Config, key: string) => string;
  /** The confirmation texts for the device's removal, if they differ from the default. */
  removal?: { label?: string; title?: string; message?: string; typeName?: string; allowed?: boolean };
}

/** The new volume of a live move is an unused disk until it is complete. */
function isMoveTarget(guest: Guest, config: Config, key: string): boolean {
  return key.startsWith("unused") && read(config, `${key}:file`) === guest["moving-to"];
}

export function device(context: Context, key: string, { removal = {}, ...row }: Device): Setting {
  const { guest, moving } = context;
  const { next } = context.versions;
  const label = removal.label ?? t("Remove");
  const names = { name: row.label, guest: guestLabel(guest) };
  const remove: Action = {
    label,
    danger: true,
    hidden: !(removal.allowed ?? row.allowed),
    onClick: () =>
      confirm({
        title: removal.title ?? t("Remove {{name}} from {{guest}}?", names),
        message: removal.message ?? t("The guest can no longer use this device."),
        submitLabel: label,
        danger: true,
        typeName: removal.typeName,
        onConfirm: () => updateIfUnchanged(guest, next, [key], { delete: key }),
      }),
  };
  const setting = { ...row, keys: [key], summary: (config: Config) => config[key] && row.summary(config, key) };
  // The task holds the guest's lock, so the server would refuse every action.
  if (key === moving || isMoveTarget(guest, next, key))
    return { ...setting, activity: t("Moving"), editor: undefined, actions: [] };
  // A device whose removal is pending can only be reverted.
  if (!next[key]) return { ...setting, editor: undefined, actions: [] };
  return { ...setting, actions: [...(row.actions ?? []), remove] };
}

export function volume(
  context: Context,
  key: string,
  row: Pick<Device, "label" | "icon" | "editor"> & Partial<Device>,
): Setting {
  const { guest, may, versions } = context;
  const hidden = !may("Disk") || !storageOf(read(versions.current, `${key}:file`));
  return device(context, key, {
    summary: summaries.driveSummary,
    ...row,
    allowed: may("Disk"),
    actions: [
      {
        label: t("Resize"),
        hidden: hidden || !row.editor,
        onClick: () => openDialog(<ResizeEditor guest={guest} slot={key} />),
      },
      ...relocations(guest, key, hidden),
    ],
    removal: {
      allowed: may("Disk") && key !== "rootfs",
      label: t("Detach"),
      title: t("Detach {{name}} from {{guest}}?", { name: row.label, guest: guestLabel(guest) }),
      message: t("The guest loses access to the volume. Its data is kept as an unused disk."),
    },
  });
}

function relocations(guest: Guest, key: string, hidden: boolean): Action[] {
  return [
    {
      label: t("Move to another storage"),
      hidden,
      onClick: () => openDialog(<MoveEditor guest={guest} slot={key} />),
    },
    {
      label: t("Reassign to another guest"),
      hidden: hidden || guest.template === 1 || key === "rootfs",
      onClick: () => openDialog(<ReassignEditor guest={guest} slot={key} />),
    },
  ];
}

function drive(context: Context, all: Config, slot: string): Setting {
  const { guest, may, versions } = context;
  const summary = summaries.driveSummary;
  const kind = driveKind(all, slot);
  if (kind === "disk") {
    const editor = <DiskEditor guest={guest} slot={slot} />;
    return volume(context, slot, { label: t("Disk {{slot}}", { slot }), icon: IconDatabase, editor });
  }
  if (kind === "cloudinit") {
    const label = t("Cloud-init drive {{slot}}", { slot });
    return device(context, slot, { label, icon: IconCloud, summary, allowed: may("Disk") });
  }
  const eject = () =>
    updateIfUnchanged(guest, versions.next, [slot], { [slot]: insert({ ...all }, slot, "none")[slot] }).catch(
      (error: unknown) => notifyError(t("Eject"), error),
    );
  return device(context, slot, {
    label: t("CD drive {{slot}}", { slot }),
    icon: IconDisc,
    summary,
    allowed: may("CDROM"),
    editor: <CdEditor guest={guest} slot={slot} />,
    actions: [{ label: t("Eject"), hidden: !may("CDROM") || read(all, `${slot}:file`) === "none", onClick: eject }],
    removal: { allowed: may("Disk") },
  });
}

/** The row of an unused volume. `Attach` is the dialog that reattaches it. */
export function unused(
  context: Context,
  all: Config,
  key: string,
  Attach: ComponentType<{ guest: Guest; volume: string }>,
): Setting {
  const { guest, may } = context;
  const file = read(all, `${key}:file`);
  const attach = () => openDialog(<Attach guest={guest} volume={file} />);
  return device(context, key, {
    label: isMoveTarget(guest, all, key)
      ? t("Target of the move")
      : t("Unused disk {{number}}", { number: key.slice("unused".length) }),
    icon: IconDatabaseOff,
    summary: summaries.driveSummary,
    allowed: may("Disk"),
    actions: [{ label: t("Attach"), hidden: !may("Disk"), onClick: attach }, ...relocations(guest, key, !may("Disk"))],
    removal: {
      label: t("Delete"),
      title: t("Delete {{name}}?", { name: fileName(file) }),
      message: t("The volume {{volume}} and all its data are deleted. This cannot be undone.", { volume: file }),
      typeName: fileName(file),
    },
  });
}

export function deviceSettings(context: Context): Setting[] {
  const { guest, may, root, versions } = context;
  const all = allKeys(versions);
  const single = (key: string, row: Device) => (all[key] ? [device(context, key, row)] : []);
  return [
    ...(["disk", "cdrom", "cloudinit"] as const).flatMap((kind) =>
      drives(all, kind).map((slot) => drive(context, all, slot)),
    ),
    ...keysOf(all, "efidisk").map((key) => volume(context, key, { label: t("EFI disk"), icon: IconPlug })),
    ...keysOf(all, "tpmstate").map((key) => volume(context, key, { label: "TPM", icon: IconShieldLock })),
    ...keysOf(all, "net").map((slot) =>
      device(context, slot, {
        label: `NIC ${slot}`,
        icon: IconNetwork,
        summary: summaries.nicSummary,
        allowed: may("Network"),
        editor: <NicEditor guest={guest} slot={slot} />,
      }),
    ),
    ...keysOf(all, "serial").map((key) =>
      device(context, key, {
        label: t("Serial port {{number}}", { number: key.slice("serial".length) }),
        icon: IconTerminal2,
        summary: (config) => (config[key] === "socket" ? t("Virtual port") : (config[key] ?? "")),
        allowed: may("HWType"),
      }),
    ),
    ...single("rng0", {
      label: t("Random number generator"),
      icon: IconDice5,
      summary: summaries.rngSummary,
      allowed: root,
      editor: <RngEditor guest={guest} />,
    }),
    ...single("watchdog", {
      label: "Watchdog",
      icon: IconHeartbeat,
      summary: summaries.watchdogSummary,
      allowed: may("HWType"),
      editor: <WatchdogEditor guest={guest} />,
    }),
    ...keysOf(all, "unused").map((key) => unused(context, all, key, AddDiskEditor)),
  ];
}
