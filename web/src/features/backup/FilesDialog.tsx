import { Anchor, Breadcrumbs, Button, Group, Loader, Text, TextInput } from "@mantine/core";
import { IconDatabase, IconDownload, IconFile, IconFileZip, IconFolder, IconLink } from "@tabler/icons-react";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";

import { api, type ApiError, url } from "@/api";
import { placePath } from "@/features/storage/storages";
import { t } from "@/i18n";
import {
  type Action,
  CloseAction,
  type Column,
  DataTable,
  Dialog,
  Empty,
  formatBytes,
  formatTime,
  Loaded,
  Paged,
} from "@/ui";

import { type Backup, backupName } from "./backups";

/** A row of file-restore/list. Its text is controlled by the guest. */
interface Entry {
  /** In base64, or "/" for the root. */
  filepath: string;
  text: string;
  /** "f" for a file, "d" for a directory, "v" for a file system, "l" for a symbolic link, or another special file. */
  type: string;
  leaf: 0 | 1;
  size?: number;
  mtime?: number;
  filesystem?: string;
}

/** Lists a directory. The node responds with 503 while it is still opening the backup. */
function useEntries(backup: Backup, filepath: string) {
  const [apiPath, params] = [`${placePath(backup)}/file-restore/list`, { volume: backup.volid, filepath }];
  return useQuery<Entry[], ApiError>({
    queryKey: [apiPath, params],
    queryFn: () => api.get<Entry[]>(apiPath, params),
    retry: (_, error) => error.status === 503,
    retryDelay: 200,
    staleTime: Infinity,
  });
}

function downloadUrl(backup: Backup, { filepath }: Entry, tar?: true): string {
  return url(`${placePath(backup)}/file-restore/download`, { volume: backup.volid, filepath, tar });
}

/** The browser streams the file to disk, and marks the download as failed if the connection breaks. */
function download(address: string): void {
  Object.assign(document.createElement("a"), { href: address, download: "" }).click();
}

function actionsOf(backup: Backup, entry: Entry): Action[] {
  return [
    {
      label: entry.leaf ? t("Download") : t("Download as .zip"),
      icon: entry.leaf ? IconDownload : IconFileZip,
      hidden: entry.leaf === 1 && entry.type !== "f",
      onClick: () => download(downloadUrl(backup, entry)),
    },
    {
      label: t("Download as .tar.zst"),
      icon: IconFileZip,
      hidden: entry.type === "s",
      onClick: () => download(downloadUrl(backup, entry, true)),
    },
  ];
}

const icons: Record<string, typeof IconFile> = { d: IconFolder, v: IconDatabase, l: IconLink };
const wrap = { overflowWrap: "anywhere", textAlign: "start" } as const;

function Name({ backup, entry, onOpen }: { backup: Backup; entry: Entry; onOpen: () => void }) {
  const TypeIcon = icons[entry.type] ?? IconFile;
  const name = <bdi style={wrap}>{entry.text}</bdi>;
  return (
    <Group gap={8} wrap="nowrap">
      <TypeIcon size={16} style={{ flex: "none" }} aria-hidden />
      {!entry.leaf && (
        <Anchor component="button" size="sm" style={wrap} onClick={onOpen}>
          {name}
        </Anchor>
      )}
      {entry.type === "f" && (
        <Anchor size="sm" href={downloadUrl(backup, entry)} download>
          {name}
        </Anchor>
      )}
      {entry.leaf === 1 && entry.type !== "f" && name}
      {entry.filesystem && (
        <Text size="xs" c="dimmed">
          {entry.filesystem}
        </Text>
      )}
    </Group>
  );
}

function Directory({ backup, entries, onOpen }: { backup: Backup; entries: Entry[]; onOpen: (entry: Entry) => void }) {
  const [filter, setFilter] = useState("");
  const shown = entries
    .filter(({ text }) => text.toLowerCase().includes(filter.toLowerCase()))
    .toSorted((a, b) => a.leaf - b.leaf);
  const columns: Column<Entry>[] = [
    { title: t("Name"), render: (entry) => <Name {...{ backup, entry }} onOpen={() => onOpen(entry)} /> },
    {
      title: t("Size"),
      align: "right",
      render: ({ size }) => size !== undefined && <span style={{ whiteSpace: "nowrap" }}>{formatBytes(size)}</span>,
    },
    { title: t("Modified"), wide: true, render: ({ mtime }) => (mtime ? formatTime(mtime) : "") },
  ];
  return (
    <>
      {entries.length > 10 && (
        <TextInput
          aria-label={t("Filter by name")}
          placeholder={t("Filter by name")}
          value={filter}
          onChange={(event) => setFilter(event.currentTarget.value)}
        />
      )}
      <Paged rows={shown}>
        {(rows) => (
          <DataTable
            label={t("Files")}
            rowKey={({ filepath }) => filepath}
            rowName={({ text }) => text}
            actions={(entry) => actionsOf(backup, entry)}
            empty={<Empty icon={IconFolder} title={t("No files")} />}
            {...{ rows, columns }}
          />
        )}
      </Paged>
    </>
  );
}

export default function FilesDialog({ backup }: { backup: Backup }) {
  const [trail, setTrail] = useState<Entry[]>([]);
  const current = trail.at(-1);
  const filepath = current?.filepath ?? "/";
  const query = useEntries(backup, filepath);
  return (
    <Dialog title={t("Files of {{name}}", { name: backupName(backup) })} size="xl">
      <Group justify="space-between" mih={32}>
        <Breadcrumbs component="nav" aria-label={t("Path")} separatorMargin={6} style={{ flexWrap: "wrap" }}>
          {[t("All files"), ...trail.map(({ text }) => text)].map((text, depth) => (
            <Anchor
              key={trail[depth - 1]?.filepath ?? "/"}
              component="button"
              size="sm"
              style={{ ...wrap, whiteSpace: "normal" }}
              aria-current={depth === trail.length ? "location" : undefined}
              onClick={() => setTrail(trail.slice(0, depth))}
            >
              <bdi>{text}</bdi>
            </Anchor>
          ))}
        </Breadcrumbs>
        {current && query.data && (
          <Button component="a" variant="default" href={downloadUrl(backup, current)} download>
            {t("Download as .zip")}
          </Button>
        )}
      </Group>
      {query.isPending ? (
        <Group gap="sm" p="md" role="status">
          <Loader size="xs" />
          <Text size="sm">{t("Reading the backup. Opening it can take a few minutes.")}</Text>
        </Group>
      ) : (
        <Loaded key={filepath} query={query}>
          {(entries) => <Directory {...{ backup, entries }} onOpen={(entry) => setTrail([...trail, entry])} />}
        </Loaded>
      )}
      <CloseAction />
    </Dialog>
  );
}
