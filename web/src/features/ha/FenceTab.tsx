import { Button, Checkbox, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconBolt, IconPencil, IconPlugConnected, IconPlus, IconTrash } from "@tabler/icons-react";
import { useState } from "react";

import { api, path, useGet, useIsRoot } from "@/api";
import type { HAFenceDevice, HAFenceFile, HAFenceMethod, HAStatus } from "@/api/wire";
import { t } from "@/i18n";
import {
  type Action,
  confirm,
  DataTable,
  Empty,
  ErrorNotice,
  formatDuration,
  FormDialog,
  NodeLink,
  Notice,
  openDialog,
  Panel,
  RelativeTime,
  sentence,
  Status,
  type Tone,
} from "@/ui";

import { devicePath, deviceTypes, FenceDialog } from "./FenceDialog";
import { Reason, useMayManage } from "./shared";

function TestResult({ result }: { result: HAFenceMethod }) {
  const { method, failed, reason, grade, took_ms: took } = result;
  if (failed || grade === "worthless") {
    return (
      <Notice tone="bad" title={t("{{name}} failed the test", { name: method })}>
        {sentence(failed ?? reason ?? "")}
      </Notice>
    );
  }
  return (
    <Notice tone="good" title={t("{{name}} passed the test", { name: method })}>
      {took !== undefined && t("The test took {{time}}.", { time: formatDuration(took / 1000) })}
    </Notice>
  );
}

function TestDialog({ node, mayPowerOff }: { node: string; mayPowerOff: boolean }) {
  const form = useForm({ initialValues: { switch: false, typed: "" } });
  const [results, setResults] = useState<HAFenceMethod[]>([]);
  const powerOff = form.values.switch;
  return (
    <FormDialog
      title={t("Test the fence devices of {{node}}", { node })}
      submitLabel={powerOff ? t("Power off {{node}}", { node }) : t("Run test")}
      danger={powerOff}
      disabled={powerOff && form.values.typed.trim() !== node}
      stayOpen
      form={form}
      onSubmit={async () => {
        setResults([]);
        setResults(await api.post(path`/sauh/ha/fence-test/${node}`, { switch: powerOff || undefined }));
        form.reset();
      }}
    >
      <Text size="sm">{t("The test checks each device's identity and privileges. It does not affect the node.")}</Text>
      {mayPowerOff && (
        <Checkbox
          label={t("Also power the node off")}
          description={t("The node must be in maintenance mode and have no guests. You must power it on yourself.")}
          {...form.getInputProps("switch", { type: "checkbox" })}
        />
      )}
      {powerOff && (
        <TextInput
          label={t("Type {{name}} to confirm", { name: node })}
          autoComplete="off"
          {...form.getInputProps("typed")}
        />
      )}
      {results.map((result) => (
        <TestResult key={result.method} result={result} />
      ))}
    </FormDialog>
  );
}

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
  const looks: Record<string, [Tone, string]> = {
    rehearsed: ["good", method?.switched ? t("Tested with power-off") : t("Tested")],
    untried: ["info", t("Untested")],
    unidentified: ["warn", t("Unidentified")],
    worthless: ["bad", t("Unusable")],
  };
  const [tone, label] = looks[method?.grade ?? ""] ?? ["neutral", t("Disabled")];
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
  const edit = (device?: HAFenceDevice) =>
    openDialog(<FenceDialog device={device} devices={devices} digest={file.data?.digest ?? ""} />);
  const actions = ({ node = "", method, device }: Row): Action[] => [
    {
      label: t("Test"),
      icon: IconPlugConnected,
      hidden: !mayTest || !method,
      onClick: () => openDialog(<TestDialog node={node} mayPowerOff={root} />),
    },
    { label: t("Edit"), icon: IconPencil, hidden: !device, onClick: () => edit(device) },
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
  const add = file.data && (
    <Button leftSection={<IconPlus size={15} aria-hidden />} onClick={() => edit()}>
      {t("Add fence device")}
    </Button>
  );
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
