import { Button, Stack, Text, TextInput } from "@mantine/core";
import {
  IconCloudDownload,
  IconCopy,
  IconCopyPlus,
  IconDatabase,
  IconFile,
  IconTrash,
  IconUpload,
} from "@tabler/icons-react";

import { api, path, useCan, useIsRoot, useResources, waitTask } from "@/api";
import { importAction } from "@/features/appliance/action";
import { t } from "@/i18n";
import {
  type Action,
  type Column,
  confirm,
  DataTable,
  Empty,
  formatBytes,
  formatTime,
  GuestLink,
  Loaded,
  noValue,
  openDialog,
  Panel,
  run,
  useUrlState,
} from "@/ui";

import { CopyDiskDialog } from "./CopyDiskDialog";
import { DownloadDialog } from "./DownloadDialog";
import { DropZone } from "./DropZone";
import { FileUsers } from "./FileUsers";
import type { NodeState } from "./status";
import {
  contentName,
  listOf,
  placePath,
  storageAcl,
  type StorageConfig,
  useVolumes,
  type Volume,
  volumeName,
} from "./storages";
import { UploadDialog } from "./UploadDialog";

function emptyText(content: string): string | undefined {
  const texts: Record<string, string> = {
    images: t("Disks appear here when you create them for a guest."),
    iso: t("An ISO image goes into a guest's CD-ROM drive, for example to install an operating system."),
    import: t("A cloud image or another disk image can become the disk of a new guest."),
    vztmpl: t("A template is an archive of the root file system from which a container is created."),
    snippets: t("A snippet holds custom cloud-init data for guests."),
  };
  return texts[content];
}

function Owner({ volume, state, shared }: { volume: Volume; state: NodeState; shared: boolean }) {
  const guest = useResources().guests.find(({ vmid }) => vmid === volume.vmid);
  if (!volume.vmid) return noValue;
  return (
    <>
      <GuestLink vmid={volume.vmid} />
      {guest && !shared && guest.node !== state.node && (
        <Text size="xs" c="dimmed">
          {t("The guest is on {{node}}", { node: guest.node })}
        </Text>
      )}
    </>
  );
}

interface Props {
  config: StorageConfig;
  state: NodeState;
  content: string;
}

/** The volumes of one content type. */
export function Content({ config, state, content }: Props) {
  const query = useVolumes(state);
  const can = useCan();
  const isRoot = useIsRoot();
  const [filter, setFilter] = useUrlState("q");
  const acl = storageAcl(state.storage);
  const disks = content === "images";
  const mayDelete = can(acl, "Datastore.Allocate");
  const mayUpload = !disks && can(acl, "Datastore.AllocateTemplate") && (content !== "snippets" || mayDelete);
  const mayFetch =
    can(`/nodes/${state.node}`, "Sys.AccessNetwork") || (can("/", "Sys.Audit") && can("/", "Sys.Modify"));
  const upload = (file?: File) => openDialog(<UploadDialog state={state} content={content} dropped={file} />);

  const remove = ({ volid }: Volume) => {
    const name = volumeName(volid);
    const names = { name, storage: state.storage, node: state.node };
    confirm({
      title: t("Delete {{name}}?", names),
      message: (
        <Stack gap="sm">
          {config.shared
            ? t("This permanently deletes its data from storage {{storage}}.", names)
            : t("This permanently deletes its data from storage {{storage}} on {{node}}.", names)}
          {(content === "iso" || content === "snippets") && <FileUsers {...{ state, volid, content }} />}
        </Stack>
      ),
      submitLabel: t("Delete"),
      danger: true,
      typeName: disks ? name : undefined,
      onConfirm: () => waitTask(api.delete(placePath(state) + path`/content/${volid}`)),
    });
  };
  const actions = (volume: Volume): Action[] => [
    importAction({ node: state.node, storage: state.storage, volid: volume.volid }, can),
    {
      label: t("Copy to a guest"),
      icon: IconCopyPlus,
      hidden: !disks || !isRoot,
      onClick: () => openDialog(<CopyDiskDialog place={state} volume={volume} />),
    },
    {
      label: t("Copy volume ID"),
      icon: IconCopy,
      onClick: () => run(t("Copy volume ID"), navigator.clipboard.writeText(volume.volid)),
    },
    { label: t("Delete"), icon: IconTrash, danger: true, hidden: !mayDelete, onClick: () => remove(volume) },
  ];

  const diskColumn = (column: Column<Volume>) => (disks ? [column] : []);
  const columns: Column<Volume>[] = [
    {
      title: t("Name"),
      sort: ({ volid }) => volumeName(volid),
      render: ({ volid }) => <span style={{ overflowWrap: "anywhere" }}>{volumeName(volid)}</span>,
    },
    ...diskColumn({
      title: t("Guest"),
      sort: ({ vmid }) => vmid ?? 0,
      render: (volume) => <Owner volume={volume} state={state} shared={config.shared === 1} />,
    }),
    { title: t("Format"), wide: true, render: ({ format }) => format },
    { title: t("Modified"), wide: true, sort: ({ ctime }) => ctime ?? 0, render: ({ ctime }) => formatTime(ctime) },
    ...diskColumn({
      title: t("Used"),
      align: "right",
      wide: true,
      sort: ({ used }) => used,
      render: ({ used }) => formatBytes(used || undefined),
    }),
    { title: t("Size"), align: "right", sort: ({ size }) => size, render: ({ size }) => formatBytes(size) },
  ];

  const controls = (
    <>
      <TextInput
        size="xs"
        type="search"
        aria-label={t("Filter by name")}
        placeholder={t("Filter by name")}
        value={filter}
        onChange={({ currentTarget }) => setFilter(currentTarget.value)}
      />
      {mayUpload && mayFetch && content !== "snippets" && (
        <Button
          variant="default"
          leftSection={<IconCloudDownload size={15} aria-hidden />}
          onClick={() => openDialog(<DownloadDialog state={state} content={content} />)}
        >
          {t("Download from URL")}
        </Button>
      )}
      {mayUpload && (
        <Button leftSection={<IconUpload size={15} aria-hidden />} onClick={() => upload()}>
          {t("Upload")}
        </Button>
      )}
    </>
  );
  const empty = filter ? (
    <Empty title={t("Nothing matches your search.")} />
  ) : (
    <Empty icon={disks ? IconDatabase : IconFile} title={disks ? t("No disks") : t("No files")}>
      {emptyText(content)} {mayUpload && t("Drop a file here to upload it.")}
    </Empty>
  );
  const matches = (volume: Volume) =>
    listOf(volume.content) === content && volumeName(volume.volid).toLowerCase().includes(filter.trim().toLowerCase());
  const panel = (
    <Panel title={contentName(content)} actions={controls} flush>
      <Loaded query={query}>
        {(volumes) => (
          <DataTable
            label={contentName(content)}
            rows={volumes.filter(matches)}
            rowKey={({ volid }) => volid}
            rowName={({ volid }) => volumeName(volid)}
            {...{ columns, actions, empty }}
          />
        )}
      </Loaded>
    </Panel>
  );
  return mayUpload ? <DropZone onFile={upload}>{panel}</DropZone> : panel;
}
