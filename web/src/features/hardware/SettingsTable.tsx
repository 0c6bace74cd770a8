import { ActionIcon, Button, Group, Text, VisuallyHidden } from "@mantine/core";
import { type Icon, IconPencil } from "@tabler/icons-react";
import type { ReactNode } from "react";

import type { Guest } from "@/api";
import { t } from "@/i18n";
import { type Action, ActionMenu, DataTable, Notice, notifyError, openDialog, sentence, Status } from "@/ui";

import type { Config } from "./config";
import classes from "./hardware.module.css";
import { updateIfUnchanged, type Versions } from "./pending";

/** One row: a device, or settings that belong together. */
export interface Setting {
  label: string;
  icon?: Icon;
  keys: string[];
  summary: (config: Config) => ReactNode;
  /** Whether the user may edit it and revert its changes. */
  allowed: boolean;
  /** What a task is doing with the device. */
  activity?: string;
  editor?: ReactNode;
  actions?: Action[];
}

interface TableProps {
  guest: Guest;
  label: string;
  settings: Setting[];
  versions: Versions;
  /** The changes are already saved, and only remain to be applied to the guest. */
  noRevert?: boolean;
}

const pendingOf = (setting: Setting, { pending }: Versions) => pending.filter(({ key }) => setting.keys.includes(key));

function Value({ guest, setting, versions, noRevert }: Omit<TableProps, "label" | "settings"> & { setting: Setting }) {
  const pending = pendingOf(setting, versions);
  if (pending.length === 0)
    return (
      <div className={classes.value}>
        {setting.summary(versions.next)} {setting.activity && <Status tone="info">{setting.activity}</Status>}
      </div>
    );
  const keys = pending.map(({ key }) => key);
  const [before, after] = [setting.summary(versions.current), setting.summary(versions.next)];
  const why = pending.find((row) => row.why)?.why;
  const revert = () =>
    updateIfUnchanged(guest, versions.next, keys, { revert: keys.join(",") }).catch((error: unknown) =>
      notifyError(t("Revert {{name}}", { name: setting.label }), error),
    );
  return (
    <Group gap="4px 12px" justify="space-between">
      <div className={classes.value}>
        {before && before !== after && (
          <del>
            <VisuallyHidden>{t("Now:")} </VisuallyHidden>
            {before}
          </del>
        )}
        <ins>
          <VisuallyHidden>{t("After the next start:")} </VisuallyHidden>
          {after || t("Removed")}
        </ins>
        {why && (
          <Text size="xs" c="dimmed">
            {sentence(why)}
          </Text>
        )}
      </div>
      <Group gap="4px 12px">
        <Status tone="warn">{t("Pending")}</Status>
        {setting.allowed && !noRevert && (
          <Button variant="default" h={26} aria-label={t("Revert {{name}}", { name: setting.label })} onClick={revert}>
            {t("Revert")}
          </Button>
        )}
      </Group>
    </Group>
  );
}

export function SettingsTable({ label, settings, ...rest }: TableProps) {
  const name = ({ icon: RowIcon, label: text }: Setting) => (
    <div className={classes.name}>
      {RowIcon && <RowIcon size={16} aria-hidden />}
      {text}
    </div>
  );
  const buttons = (setting: Setting) => (
    <Group gap={2} justify="flex-end" wrap="nowrap">
      <ActionMenu name={setting.label} actions={setting.actions ?? []} />
      {setting.allowed && setting.editor && (
        <ActionIcon
          size={28}
          aria-label={t("Edit {{name}}", { name: setting.label })}
          title={t("Edit")}
          onClick={() => openDialog(setting.editor)}
        >
          <IconPencil size={16} aria-hidden />
        </ActionIcon>
      )}
    </Group>
  );
  const editable = settings.some((one) => one.allowed || one.actions?.some((action) => !action.hidden));
  return (
    <DataTable
      label={label}
      rows={settings}
      rowKey={(setting) => setting.label}
      empty={null}
      columns={[
        { title: t("Name"), width: "26%", render: name },
        { title: t("Value"), render: (setting) => <Value setting={setting} {...rest} /> },
        ...(editable ? [{ title: t("Actions"), align: "right" as const, width: 1, render: buttons }] : []),
      ]}
    />
  );
}

export function PendingNotice(props: { settings: Setting[]; versions: Versions }) {
  if (!props.settings.some((setting) => pendingOf(setting, props.versions).length > 0)) return null;
  return (
    <Notice tone="warn" title={t("Pending changes apply at the next start")}>
      {t("A reboot from this page applies them too, but a reboot from inside the guest does not.")}
    </Notice>
  );
}
