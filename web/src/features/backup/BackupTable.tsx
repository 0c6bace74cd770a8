import { Group, Text } from "@mantine/core";
import {
  IconCopy,
  IconDownload,
  IconFileText,
  IconFolderOpen,
  IconPencil,
  IconRestore,
  IconRosetteDiscountCheck,
  IconShield,
  IconShieldOff,
  IconTrash,
} from "@tabler/icons-react";
import type { ReactNode } from "react";
import { Link } from "wouter";

import { api, type Can, guestAcl, path, useCan, useResources, useRunningTasks, waitTask } from "@/api";
import { downloadConfig } from "@/features/cluster/download";
import { t } from "@/i18n";
import {
  type Action,
  type Column,
  confirm,
  DataTable,
  formatBytes,
  formatTime,
  href,
  openDialog,
  Paged,
  run,
  Status,
  type Tone,
} from "@/ui";

import { type Backup, backupName, backupPath, sizeKind, sourceName, type Verification, verifies } from "./backups";
import { ConfigDialog, NotesDialog, VerifyDialog } from "./dialogs";
import FilesDialog from "./FilesDialog";
import RestoreDialog from "./RestoreDialog";

function verificationState({ state, boot }: Verification): [Tone, string] {
  if (state !== "ok") return ["bad", t("Verification failed")];
  if (!boot) return ["good", t("Verified")];
  return boot === "ok" ? ["good", t("Boot tested")] : ["warn", t("Did not boot")];
}

function Verified({ result }: { result?: Verification }) {
  if (!result) return <Status tone="neutral">{t("Not verified")}</Status>;
  const [tone, label] = verificationState(result);
  const badge = <Status tone={tone}>{label}</Status>;
  return result.upid ? (
    <Link
      href={href.task(result.upid)}
      title={formatTime(result.time)}
      style={{ display: "flex", textDecoration: "none" }}
    >
      {badge}
    </Link>
  ) : (
    badge
  );
}

function remove(backup: Backup): void {
  confirm({
    title: t("Delete the backup of {{name}}?", { name: backupName(backup) }),
    message: t("This permanently deletes {{volume}} from {{storage}}.", {
      volume: backup.volid.replace(/^[^:]+:backup\//, ""),
      storage: sourceName(backup),
    }),
    submitLabel: t("Delete"),
    danger: true,
    typeName: backup.vmid ? String(backup.vmid) : undefined,
    onConfirm: () => waitTask(api.delete(backupPath(backup))),
  });
}

function actionsOf(backup: Backup, can: Can, guestExists: boolean): Action[] {
  const copy: Action = {
    label: t("Copy volume ID"),
    icon: IconCopy,
    onClick: () => run(t("Copy volume ID"), navigator.clipboard.writeText(backup.volid)),
  };
  const cluster = backup.subtype === "config";
  const mayRestore =
    can.anywhere("VM.Allocate") || (guestExists && can(guestAcl({ vmid: backup.vmid ?? 0 }), "VM.Backup"));
  const protect = backup.protected ? t("Remove protection") : t("Protect");
  return [
    {
      label: t("Restore"),
      icon: IconRestore,
      hidden: cluster || !mayRestore,
      onClick: () => openDialog(<RestoreDialog backup={backup} />),
    },
    {
      label: t("Browse files"),
      icon: IconFolderOpen,
      hidden: cluster,
      onClick: () => openDialog(<FilesDialog backup={backup} />),
    },
    {
      label: t("Download backup"),
      icon: IconDownload,
      hidden: !cluster,
      onClick: () => void downloadConfig(path`/sauh/nodes/${backup.node}/backup/extract`, { volume: backup.volid }),
    },
    { label: t("Verify"), icon: IconRosetteDiscountCheck, onClick: () => openDialog(<VerifyDialog backup={backup} />) },
    {
      label: t("Show configuration"),
      icon: IconFileText,
      hidden: cluster,
      onClick: () => openDialog(<ConfigDialog backup={backup} />),
    },
    { label: t("Edit notes"), icon: IconPencil, onClick: () => openDialog(<NotesDialog backup={backup} />) },
    {
      label: protect,
      icon: backup.protected ? IconShieldOff : IconShield,
      onClick: () =>
        run(`${protect}: ${backupName(backup)}`, api.put(backupPath(backup), { protected: !backup.protected })),
    },
    copy,
    {
      label: t("Delete"),
      icon: IconTrash,
      danger: true,
      disabled: Boolean(backup.protected),
      onClick: () => remove(backup),
    },
  ];
}

interface Props {
  backups: Backup[];
  /** The column that distinguishes the backups besides their time: the guest or the storage. */
  origin: Column<Backup>;
  empty: ReactNode;
}

export function BackupTable({ backups, origin, empty }: Props) {
  const can = useCan();
  const { guests } = useResources();
  const verifications = useRunningTasks("verify");
  const existing = new Set(guests.map(({ vmid }) => vmid));
  const columns: Column<Backup>[] = [
    {
      title: t("Time"),
      sort: ({ ctime }) => ctime ?? 0,
      // A renamed archive has no time.
      render: (backup) =>
        backup.ctime ? (
          formatTime(backup.ctime)
        ) : (
          <span style={{ overflowWrap: "anywhere" }}>{backupName(backup)}</span>
        ),
    },
    origin,
    {
      title: t("Notes"),
      wide: true,
      render: ({ notes }) => (
        <Text
          size="sm"
          lineClamp={2}
          maw={280}
          title={notes}
          style={{ overflowWrap: "anywhere", whiteSpace: "pre-line" }}
        >
          {notes}
        </Text>
      ),
    },
    {
      title: t("Format"),
      wide: true,
      render: ({ format, encrypted }) => (
        <>
          <span style={{ whiteSpace: "nowrap" }}>{format}</span>
          {encrypted && (
            <Text size="xs" c="dimmed">
              {t("Encrypted")}
            </Text>
          )}
        </>
      ),
    },
    {
      title: t("Size"),
      align: "right",
      wide: true,
      sort: ({ size }) => size,
      render: (backup) => (
        <div style={{ whiteSpace: "nowrap" }}>
          {formatBytes(backup.size)}
          <Text size="xs" c="dimmed">
            {sizeKind(backup)}
          </Text>
        </div>
      ),
    },
    {
      title: t("Status"),
      render: (backup) => (
        <Group gap={4}>
          {verifications.some((task) => verifies(task, backup)) ? (
            <Status tone="info">{t("Verifying")}</Status>
          ) : (
            <Verified result={backup.verification} />
          )}
          {Boolean(backup.protected) && <Status tone="info">{t("Protected")}</Status>}
          {backup.unassigned && <Status tone="neutral">{t("Unassigned, never pruned")}</Status>}
        </Group>
      ),
    },
  ];
  return (
    <Paged rows={backups}>
      {(rows) => (
        <DataTable
          label={t("Backups")}
          rowKey={({ node, volid }) => `${node}/${volid}`}
          rowName={backupName}
          actions={(backup) => actionsOf(backup, can, !backup.former && existing.has(backup.vmid ?? 0))}
          {...{ rows, columns, empty }}
        />
      )}
    </Paged>
  );
}
