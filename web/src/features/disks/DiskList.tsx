import { Text } from "@mantine/core";
import { IconEraser, IconHeartbeat, IconLayoutColumns, IconServer2 } from "@tabler/icons-react";

import { api, useCan, useIsRoot, waitTask } from "@/api";
import { t } from "@/i18n";
import { confirm, DataTable, Empty, formatBytes, Loaded, notify, noValue, openDialog, Panel, Status } from "@/ui";

import { type Disk, diskModel, diskSerial, disksPath, diskType, useDisks } from "./model";
import { SmartDialog, SmartStatus } from "./Smart";

function DiskUsage({ disk }: { disk: Disk }) {
  if (!disk.used) return <Status tone="info">{disk.gpt && !disk.parent ? t("Unused, GPT") : t("Unused")}</Status>;
  const names: Record<string, string> = { partitions: t("Partitions"), mounted: t("Mounted"), Ceph: "Ceph OSD" };
  const name = names[disk.used] ?? disk.used;
  return disk.mounted && disk.used !== "mounted" ? t("{{name}}, mounted", { name }) : name;
}

function wipe(node: string, disk: Disk): void {
  const values = { disk: disk.devpath, node };
  confirm({
    title: t("Wipe {{disk}} on {{node}}?", values),
    message: (
      <>
        <Text size="sm" fw={600} mb={4}>
          {[formatBytes(disk.size), diskModel(disk), diskSerial(disk)].filter(Boolean).join(" · ")}
        </Text>
        {t("All partitions and data on it are lost. This is not a secure erase. A disk that is in use is not wiped.")}
      </>
    ),
    submitLabel: t("Wipe"),
    danger: true,
    typeName: disk.devpath,
    onConfirm: async () => {
      await waitTask(api.put(disksPath(node, "wipedisk"), { disk: disk.devpath }));
      notify(t("Wiped {{disk}} on {{node}}", values));
    },
  });
}

function initialize(node: string, disk: Disk): void {
  confirm({
    title: t("Initialize {{disk}} on {{node}}?", { disk: disk.devpath, node }),
    message: t("This writes an empty GPT partition table. Pools and Ceph OSDs do not need one."),
    submitLabel: t("Initialize"),
    onConfirm: () => waitTask(api.post(disksPath(node, "initgpt"), { disk: disk.devpath })),
  });
}

export function DiskList({ node }: { node: string }) {
  const query = useDisks(node);
  const can = useCan();
  const isRoot = useIsRoot();
  const seesSmart = can("/", "Sys.Audit");
  const modifies = can("/", "Sys.Modify");
  const description = modifies && !isRoot && t("Only root@pam can wipe a disk that is not part of a pool.");
  return (
    <Panel title={t("Physical disks")} description={description} flush>
      <Loaded query={query}>
        {(disks) => (
          <DataTable
            label={t("Physical disks")}
            rows={disks}
            rowKey={(disk) => disk.devpath}
            columns={[
              {
                title: t("Device"),
                render: (disk) => (
                  <Text inherit fw={disk.parent ? undefined : 500} pl={disk.parent ? 16 : 0}>
                    {disk.devpath}
                  </Text>
                ),
              },
              { title: t("Use"), render: (disk) => <DiskUsage disk={disk} /> },
              { title: t("Size"), align: "right", render: (disk) => formatBytes(disk.size) },
              { title: t("Type"), wide: true, render: diskType },
              { title: t("Model"), wide: true, render: (disk) => diskModel(disk) || noValue },
              { title: t("Serial number"), wide: true, render: (disk) => diskSerial(disk) ?? noValue },
              {
                title: "SMART",
                wide: true,
                render: (disk) =>
                  seesSmart && !disk.parent ? <SmartStatus node={node} disk={disk.devpath} /> : noValue,
              },
            ]}
            actions={(disk) => [
              {
                label: t("SMART report"),
                icon: IconHeartbeat,
                hidden: !seesSmart || Boolean(disk.parent),
                onClick: () => openDialog(<SmartDialog node={node} disk={disk.devpath} />),
              },
              {
                label: t("Initialize with GPT"),
                icon: IconLayoutColumns,
                hidden: !modifies || Boolean(disk.parent || disk.used || disk.gpt),
                onClick: () => initialize(node, disk),
              },
              {
                label: t("Wipe"),
                icon: IconEraser,
                danger: true,
                hidden: !isRoot,
                disabled: disks.some((other) => other.mounted && (other === disk || other.parent === disk.devpath)),
                onClick: () => wipe(node, disk),
              },
            ]}
            empty={
              <Empty icon={IconServer2} title={t("No disks")}>
                {t("Disks appear here when you attach them to the node.")}
              </Empty>
            }
          />
        )}
      </Loaded>
    </Panel>
  );
}
