import { Button, Group, Menu, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconChevronDown, IconPencil, IconTrash } from "@tabler/icons-react";

import { api, path, useCan, useGet } from "@/api";
import type { NetworkStatus } from "@/api/wire";
import { t } from "@/i18n";
import {
  type Action,
  Advanced,
  confirm,
  DataTable,
  Empty,
  followTask,
  FormDialog,
  Loaded,
  Notice,
  noValue,
  NumberInput,
  openDialog,
  Panel,
  PlainText,
  sentence,
  Status,
  yesNo,
} from "@/ui";

import { type Interface, InterfaceDialog } from "./InterfaceDialog";

export const list = (...values: (string | undefined)[]) => values.filter(Boolean).join(", ") || noValue;

function kind(row: Interface): string {
  if (row.type === "bridge") return row.bridge_vlan_aware ? t("Bridge, VLAN-aware") : t("Bridge");
  if (row.type === "bond") return list(t("Bond"), row.bond_mode);
  if (row.type === "vlan") return `VLAN ${row["vlan-id"]}`;
  return row.type === "eth" ? "NIC" : row.type;
}

function ApplyDialog({ node }: { node: string }) {
  const form = useForm<{ wait: number | "" }>({ initialValues: { wait: "" } });
  return (
    <FormDialog
      title={t("Apply the network changes on {{node}}?", { node })}
      submitLabel={t("Apply")}
      form={form}
      onSubmit={({ wait }) =>
        followTask(
          `${t("Apply network changes")}: ${node}`,
          api.put(path`/sauh/nodes/${node}/network`, { wait: wait === "" ? undefined : wait }),
        )
      }
    >
      <Text size="sm">
        {t(
          "Connections may pause for a few seconds. If the node then cannot reach a node, gateway or storage that it reaches now, it restores the current configuration and keeps your changes pending.",
        )}
      </Text>
      <Advanced>
        <NumberInput
          label={t("Time for the network to recover (seconds)")}
          description={t(
            "Up to 120, for switches that use spanning tree. If HA-managed guests depend on this node, it still rolls back before its lease ends.",
          )}
          {...form.getInputProps("wait")}
        />
      </Advanced>
    </FormDialog>
  );
}

function Pending({ node, status, mayEdit }: { node: string; status: NetworkStatus; mayEdit: boolean }) {
  const revert = () =>
    confirm({
      title: t("Revert the pending network changes on {{node}}?", { node }),
      message: t("The pending changes are discarded. The running network does not change."),
      submitLabel: t("Revert"),
      danger: true,
      onConfirm: () => api.delete(path`/nodes/${node}/network`),
    });
  const actions = mayEdit && (
    <Group gap="xs">
      <Button variant="default" onClick={revert}>
        {t("Revert")}
      </Button>
      {!status.conflict && !status.read_only && (
        <Button onClick={() => openDialog(<ApplyDialog node={node} />)}>{t("Apply")}</Button>
      )}
    </Group>
  );
  return (
    <>
      {status.conflict && <Notice tone="warn">{sentence(status.conflict)}</Notice>}
      <Panel
        title={t("Pending changes")}
        description={t("The list below includes these changes. They take effect when you apply them.")}
        actions={actions}
      >
        <PlainText text={status.changes ?? ""} label={t("Pending changes")} />
      </Panel>
    </>
  );
}

function CreateMenu({ node, all }: { node: string; all: Interface[] }) {
  return (
    <Menu>
      <Menu.Target>
        <Button variant="default" rightSection={<IconChevronDown size={14} aria-hidden />}>
          {t("Create interface")}
        </Button>
      </Menu.Target>
      <Menu.Dropdown>
        {Object.entries({ bridge: t("Bridge"), bond: t("Bond"), vlan: "VLAN" }).map(([type, label]) => (
          <Menu.Item key={type} onClick={() => openDialog(<InterfaceDialog {...{ node, type, all }} />)}>
            {label}
          </Menu.Item>
        ))}
      </Menu.Dropdown>
    </Menu>
  );
}

export function Interfaces({ node }: { node: string }) {
  const can = useCan();
  const mayEdit = can(`/nodes/${node}`, "Sys.Modify");
  const interfaces = useGet<Interface[]>(path`/nodes/${node}/network`);
  const enabled = can(`/nodes/${node}`, "Sys.Audit");
  const status = useGet<NetworkStatus>(path`/sauh/nodes/${node}/network`, undefined, { enabled }).data;
  const editable = mayEdit && status !== undefined && !status.read_only && !status.conflict;
  const all = interfaces.data ?? [];

  const actions = (row: Interface): Action[] => {
    const locked = !editable || row.file !== undefined || row.type === "unknown";
    return [
      {
        label: t("Edit"),
        icon: IconPencil,
        hidden: locked || (!row.priority && row.type !== "eth"),
        onClick: () => openDialog(<InterfaceDialog node={node} type={row.type} all={all} old={row} />),
      },
      {
        label: t("Remove"),
        icon: IconTrash,
        danger: true,
        hidden: locked || !row.priority,
        onClick: () =>
          confirm({
            title: t("Remove interface {{name}}?", { name: row.iface }),
            message: t("Its configuration is removed when you apply the pending changes."),
            submitLabel: t("Remove"),
            danger: true,
            onConfirm: () => api.delete(path`/nodes/${node}/network/${row.iface}`),
          }),
      },
    ];
  };
  const comment = (row: Interface) => list(row.comments, row.file && t("Defined in {{file}}", { file: row.file }));

  return (
    <>
      {status?.read_only && <Notice title={t("The interfaces are read-only")}>{sentence(status.read_only)}</Notice>}
      {status?.changes && <Pending node={node} status={status} mayEdit={mayEdit} />}
      <Panel title={t("Interfaces")} actions={editable && <CreateMenu node={node} all={all} />} flush>
        <Loaded query={interfaces}>
          {(rows) => (
            <DataTable
              label={t("Interfaces")}
              rows={rows}
              rowKey={({ iface }) => iface}
              actions={editable ? actions : undefined}
              empty={<Empty title={t("No interfaces")} />}
              columns={[
                { title: t("Name"), render: ({ iface }) => iface },
                { title: t("Type"), render: kind },
                {
                  title: t("Status"),
                  render: ({ active }) => (
                    <Status tone={active ? "good" : "neutral"}>{active ? t("Active") : t("Inactive")}</Status>
                  ),
                },
                { title: t("Autostart"), render: (row) => (row.priority ? yesNo(row.autostart) : noValue), wide: true },
                { title: t("Address"), render: (row) => list(row.cidr, row.cidr6) },
                { title: t("Gateway"), render: (row) => list(row.gateway, row.gateway6), wide: true },
                {
                  title: t("Ports"),
                  render: (row) => list(row.bridge_ports, row.slaves, row["vlan-raw-device"]),
                  wide: true,
                },
                { title: "MTU", render: ({ mtu }) => list(mtu), align: "right", wide: true },
                { title: t("Comment"), render: comment, wide: true },
              ]}
            />
          )}
        </Loaded>
      </Panel>
    </>
  );
}
