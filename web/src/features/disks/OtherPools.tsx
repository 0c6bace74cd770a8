import { useGet } from "@/api";
import { t } from "@/i18n";
import { Usage } from "@/ui";

import { CreatePoolDialog } from "./CreatePoolDialog";
import { disksPath, slowPoll } from "./model";
import { PoolPanel } from "./PoolPanel";

interface VolumeGroup {
  name: string;
  size: number;
  free: number;
  lvcount: number;
  children: { name: string }[];
}

export function VolumeGroups({ node }: { node: string }) {
  const title = t("Create volume group");
  return (
    <PoolPanel
      title={t("LVM volume groups")}
      createLabel={title}
      createDialog={<CreatePoolDialog node={node} kind="lvm" title={title} />}
      emptyText={t("No volume groups. A volume group gives each guest disk its full size at once.")}
      query={useGet<{ children: VolumeGroup[] }>(disksPath(node, "lvm"), undefined, slowPoll)}
      rows={(tree) => tree.children}
      pool={({ name }) => ({ node, kind: "lvm", name })}
      columns={[
        { title: t("Name"), render: (group) => group.name },
        { title: t("Devices"), wide: true, render: (group) => group.children.map(({ name }) => name).join(", ") },
        { title: t("Volumes"), align: "right", wide: true, render: (group) => group.lvcount },
        {
          title: t("Usage"),
          width: "35%",
          render: ({ size, free }) => <Usage used={size - free} total={size} label={t("Usage")} />,
        },
      ]}
    />
  );
}

interface ThinPool {
  lv: string;
  vg: string;
  lv_size: number;
  used: number;
  metadata_size: number;
  metadata_used: number;
}

export function ThinPools({ node }: { node: string }) {
  const title = t("Create thin pool");
  return (
    <PoolPanel
      title={t("LVM thin pools")}
      createLabel={title}
      createDialog={<CreatePoolDialog node={node} kind="lvmthin" title={title} />}
      emptyText={t("No thin pools. A thin pool allocates space as guests write, and supports snapshots.")}
      query={useGet<ThinPool[]>(disksPath(node, "lvmthin"), undefined, slowPoll)}
      rows={(pools) => pools}
      pool={({ lv, vg }) => ({ node, kind: "lvmthin", name: lv, group: vg })}
      columns={[
        { title: t("Name"), render: (pool) => pool.lv },
        { title: t("Volume group"), wide: true, render: (pool) => pool.vg },
        {
          title: t("Metadata"),
          wide: true,
          render: (pool) => <Usage used={pool.metadata_used} total={pool.metadata_size} label={t("Metadata")} />,
        },
        {
          title: t("Usage"),
          width: "35%",
          render: (pool) => <Usage used={pool.used} total={pool.lv_size} label={t("Usage")} />,
        },
      ]}
    />
  );
}

interface Directory {
  path: string;
  device: string;
  type: string;
}

const directoryName = (directory: Directory) => directory.path.slice(directory.path.lastIndexOf("/") + 1);

export function Directories({ node }: { node: string }) {
  const title = t("Create directory");
  return (
    <PoolPanel
      title={t("Directories")}
      createLabel={title}
      createDialog={<CreatePoolDialog node={node} kind="directory" title={title} />}
      emptyText={t("No directories. A directory is a file system for guest disks, ISO images and snippets.")}
      query={useGet<Directory[]>(disksPath(node, "directory"), undefined, slowPoll)}
      rows={(directories) => directories}
      pool={(directory) => ({ node, kind: "directory", name: directoryName(directory) })}
      columns={[
        { title: t("Name"), render: directoryName },
        { title: t("Mount point"), render: (directory) => directory.path },
        { title: t("File system"), wide: true, render: (directory) => directory.type },
        { title: t("Device"), wide: true, render: (directory) => directory.device },
      ]}
    />
  );
}
