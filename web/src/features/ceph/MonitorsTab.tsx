import { NativeSelect, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconTrash } from "@tabler/icons-react";
import type { ReactNode } from "react";

import { api, byName, path, useGet } from "@/api";
import { t } from "@/i18n";
import {
  AddButton,
  type Column,
  DataTable,
  Empty,
  ErrorNotice,
  formatBytes,
  FormDialog,
  Loading,
  NodeLink,
  noValue,
  openDialog,
  Panel,
  required,
  Status,
} from "@/ui";

import { DestroyDaemonDialog, inactiveStatus, serviceActions } from "./daemonActions";
import { cephPath, change, type Daemon, daemonName, expensive, here, useCephNodes, useMayModify } from "./state";

type Kind = "mon" | "mgr";

/** A monitor or a manager as Ceph reports it. */
interface ReportedDaemon {
  name: string;
  state: string;
  addr?: string;
  quorum?: 0 | 1;
}

/** Either part may be missing: Ceph does not list a stopped manager, and an offline node does not list its daemons. */
interface Row {
  id: string;
  reported?: ReportedDaemon;
  daemon?: Daemon;
}

export function MonitorsTab({ managed }: { managed: boolean }) {
  return (
    <>
      <DaemonPanel kind="mon" managed={managed} />
      <DaemonPanel kind="mgr" managed={managed} />
    </>
  );
}

function rowStatus({ reported, daemon }: Row): ReactNode {
  const inactive = inactiveStatus(daemon);
  if (inactive) return inactive;
  if (reported?.quorum === 1) return <Status tone="good">{t("In quorum")}</Status>;
  if (reported?.quorum === 0) return <Status tone="bad">{t("Not in quorum")}</Status>;
  if (reported?.state === "active") return <Status tone="good">{t("Active")}</Status>;
  return reported ? <Status tone="info">{t("Standby")}</Status> : <Status tone="info">{t("Running")}</Status>;
}

function DaemonPanel({ kind, managed }: { kind: Kind; managed: boolean }) {
  const query = useGet<ReportedDaemon[]>(`${here}/${kind}`, undefined, expensive);
  const { nodes, daemons, loading } = useCephNodes();
  const mayModify = useMayModify() && managed;
  const monitors = kind === "mon";
  const title = monitors ? t("Monitors") : t("Managers");

  // The table also works while Ceph is unreachable, because that is when monitors must be started.
  const reports = query.errorUpdatedAt > query.dataUpdatedAt ? [] : (query.data ?? []);
  const own = daemons.filter((daemon) => daemon.kind === kind);
  const rows: Row[] = [...new Set([...own.map(({ id }) => id), ...reports.map(({ name }) => name)])]
    .sort(byName)
    .map((id) => ({
      id,
      reported: reports.find(({ name }) => name === id),
      daemon: own.find((daemon) => daemon.id === id),
    }));
  const free = nodes.filter(({ name, state }) => state?.installed && !own.some(({ node }) => node === name));

  const columns: Column<Row>[] = [
    { title: t("Name"), render: ({ id }) => daemonName({ kind, id }), width: "22%" },
    { title: t("Node"), render: ({ id }) => (managed ? <NodeLink node={id} /> : id), width: "18%" },
    { title: t("Status"), render: rowStatus, width: monitors ? "22%" : undefined },
    ...(monitors
      ? [{ title: t("Address"), render: (row: Row) => row.reported?.addr?.split("/")[0] ?? noValue, wide: true }]
      : []),
    { title: t("Memory"), render: ({ daemon }) => formatBytes(daemon?.memory), align: "right", wide: true },
  ];
  const actions = ({ daemon }: Row) => {
    if (!daemon) return [];
    const destroy = () => openDialog(<DestroyDaemonDialog daemon={daemon} />);
    return [...serviceActions(daemon), { label: t("Destroy"), icon: IconTrash, danger: true, onClick: destroy }];
  };
  const create = mayModify && free.length > 0 && (
    <AddButton
      secondary
      label={monitors ? t("Create monitor") : t("Create manager")}
      dialog={<CreateDialog kind={kind} nodes={free.map(({ name }) => name)} />}
    />
  );
  return (
    <Panel
      title={title}
      description={
        monitors
          ? t("Monitors keep the cluster map. A majority must be running, so use three or five.")
          : t("One manager is active and collects statistics. The others stand by.")
      }
      actions={create}
      flush
    >
      {loading || (rows.length === 0 && !query.isFetched) ? (
        <Loading />
      ) : (
        <DataTable
          label={title}
          rows={rows}
          rowKey={({ id }) => daemonName({ kind, id })}
          columns={columns}
          actions={mayModify ? actions : undefined}
          empty={
            query.error ? (
              <ErrorNotice error={query.error} />
            ) : (
              <Empty title={monitors ? t("No monitors") : t("No managers")} />
            )
          }
        />
      )}
    </Panel>
  );
}

function CreateDialog({ kind, nodes }: { kind: Kind; nodes: string[] }) {
  const form = useForm({ initialValues: { node: nodes[0] ?? "" }, validate: { node: required } });
  return (
    <FormDialog
      title={kind === "mon" ? t("Create monitor") : t("Create manager")}
      submitLabel={t("Create")}
      form={form}
      onSubmit={({ node }) =>
        change(
          t("Create {{name}}", { name: daemonName({ kind, id: node }) }),
          api.post(cephPath(node) + path`/${kind}/${node}`),
        )
      }
    >
      <NativeSelect label={t("Node")} data={nodes} {...form.getInputProps("node")} />
      <Text size="xs" c="dimmed">
        {t("Each node can have one monitor and one manager.")}
      </Text>
    </FormDialog>
  );
}
