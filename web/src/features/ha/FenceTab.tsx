import { IconBolt, IconPencil, IconPlugConnected, IconTrash } from "@tabler/icons-react";

import { api, useGet, useIsRoot } from "@/api";
import type { HAFenceDevice, HAFenceFile, HAFenceMethod, HAStatus } from "@/api/wire";
import { t } from "@/i18n";
import {
  type Action,
  AddButton,
  confirm,
  DataTable,
  Empty,
  ErrorNotice,
  NodeLink,
  openDialog,
  Panel,
  RelativeTime,
  Status,
  type Tone,
} from "@/ui";

import { devicePath, deviceTypes, FenceDialog } from "./FenceDialog";
import { FenceTestDialog } from "./FenceTestDialog";
import { Reason, useMayManage } from "./shared";

/** A device for one node. Only root@pam gets its configuration, and a disabled device has no method. */
interface Row {
  name: string;
  node?: string;
  method?: HAFenceMethod;
  device?: HAFenceDevice;
}

function rowsOf(status: HAStatus, devices: HAFenceDevice[]): Row[] {
  const byName = new Map(devices.map((device) => [`${device.type}: ${device.id}`, device]));
  const active = (status.nodes ?? [])
    .flatMap((node) => node.fencing ?? [])
    .map((method) => ({ name: method.method, node: method.node, method, device: byName.get(method.method) }));
  const disabled = [...byName]
    .filter(([name]) => !active.some((row) => row.name === name))
    .map(([name, device]) => ({ name, node: device.values?.node, device }));
  return [...active, ...disabled];
}

function Grade({ method }: { method?: HAFenceMethod }) {
  const badges: Record<string, [Tone, string]> = {
    rehearsed: ["good", method?.switched ? t("Tested with power-off") : t("Tested")],
    untried: ["info", t("Untested")],
    unidentified: ["warn", t("Unidentified")],
    worthless: ["bad", t("Unusable")],
  };
  const [tone, label] = badges[method?.grade ?? ""] ?? ["neutral", t("Disabled")];
  return (
    <>
      <Status tone={tone}>{label}</Status> <Reason>{method?.reason}</Reason>
    </>
  );
}

export function FenceTab({ status }: { status: HAStatus }) {
  const root = useIsRoot();
  const mayTest = useMayManage();
  const file = useGet<HAFenceFile>("/sauh/ha/fence", undefined, { enabled: root });
  const devices = file.data?.devices ?? [];
  const dialog = (device?: HAFenceDevice) => (
    <FenceDialog device={device} devices={devices} digest={file.data?.digest ?? ""} />
  );
  const actions = ({ node = "", method, device }: Row): Action[] => [
    {
      label: t("Test"),
      icon: IconPlugConnected,
      hidden: !mayTest || !method,
      onClick: () => openDialog(<FenceTestDialog node={node} mayPowerOff={root} />),
    },
    { label: t("Edit"), icon: IconPencil, hidden: !device, onClick: () => openDialog(dialog(device)) },
    {
      label: t("Delete"),
      icon: IconTrash,
      danger: true,
      hidden: !device,
      onClick: () =>
        device &&
        confirm({
          title: t("Delete fence device {{name}}?", { name: device.id }),
          message:
            device.type === "ceph"
              ? t("The blocklist is then no longer used for any node.")
              : t("Its stored password is deleted too. Without a fence device, recovery waits for the node's lease."),
          submitLabel: t("Delete"),
          danger: true,
          onConfirm: () => api.delete(devicePath(device.id)),
        }),
    },
  ];
  const add = file.data && <AddButton label={t("Add fence device")} dialog={dialog()} />;
  const description = (
    <>
      {t("A fence device confirms that a failed node is off, so that recovery need not wait for its lease.")}{" "}
      {!root && t("Only root@pam can change the devices.")}
    </>
  );
  return (
    <>
      {file.error && <ErrorNotice error={file.error} />}
      <Panel title={t("Fence devices")} description={description} actions={add} flush>
        <DataTable
          label={t("Fence devices")}
          rows={rowsOf(status, devices)}
          rowKey={({ name, node }) => `${name} ${node}`}
          rowName={({ name, node }) => (node ? `${name} (${node})` : name)}
          actions={actions}
          empty={
            <Empty icon={IconBolt} title={t("No fence devices")}>
              {t("HA is safe without them. Add each node's BMC to recover guests sooner.")}
            </Empty>
          }
          columns={[
            { title: t("Node"), render: ({ node }) => (node ? <NodeLink node={node} /> : t("All nodes")) },
            { title: t("Name"), render: ({ name }) => name.replace(/^\w+: /, "") },
            { title: t("Type"), render: ({ name }) => deviceTypes()[name.split(":")[0] ?? ""], wide: true },
            ...(root
              ? [
                  {
                    title: t("Target"),
                    render: ({ device }: Row) => device?.values?.address ?? device?.values?.storages,
                    wide: true,
                  },
                ]
              : []),
            { title: t("Status"), render: ({ method }) => <Grade method={method} /> },
            { title: t("Last test"), render: ({ method }) => <RelativeTime time={method?.tried} />, wide: true },
          ]}
        />
      </Panel>
    </>
  );
}
