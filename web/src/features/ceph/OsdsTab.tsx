import { Group } from "@mantine/core";
import { IconInfoCircle, IconLogin, IconLogout, IconTrash, IconZoomCheck, IconZoomScan } from "@tabler/icons-react";

import { api, path, useCan, useIsRoot } from "@/api";
import { t } from "@/i18n";
import {
  type Action,
  AddButton,
  type Column,
  confirm,
  DataTable,
  Empty,
  formatNumber,
  Loaded,
  NodeLink,
  noValue,
  openDialog,
  Panel,
  Status,
  Usage,
} from "@/ui";

import { DestroyOsdDialog, inactiveStatus, serviceActions } from "./daemonActions";
import { CreateOsdDialog, OsdDetailsDialog } from "./osdDialogs";
import { type CrushItem, osdsBelow, useCrushTree } from "./reports";
import { change, type Daemon, here, runChange, useCephNodes, useMayModify } from "./state";

/** daemon is missing if the OSD's node does not respond. */
type Row = CrushItem & { daemon?: Daemon };

export function OsdStatus({ osd }: { osd: Row }) {
  const up = osd.status === "up";
  return (
    <Group gap={4} wrap="nowrap">
      {inactiveStatus(osd.daemon) ?? <Status tone={up ? "good" : "bad"}>{up ? t("Up") : t("Down")}</Status>}
      <Status tone={osd.in ? "good" : "warn"}>{osd.in ? t("In") : t("Out")}</Status>
    </Group>
  );
}

function dataActions({ id, name, status, in: isIn }: Row): Action[] {
  const osd = here + path`/osd/${id}`;
  const markIn = () => runChange(t("Marked {{name}} in", { name }), api.post(`${osd}/in`));
  const markOut = () =>
    confirm({
      title: t("Mark {{name}} out?", { name }),
      message: t("Ceph moves its data to other OSDs, if enough nodes have one. The OSD keeps running."),
      submitLabel: t("Mark out"),
      onConfirm: () => change(t("Marked {{name}} out", { name }), api.post(`${osd}/out`)),
    });
  const scrub = (deep: boolean) => () =>
    runChange(t("Requested a scrub of {{name}}", { name }), api.post(`${osd}/scrub`, { deep }));
  return [
    { label: t("Mark in"), icon: IconLogin, onClick: markIn, hidden: isIn === 1 },
    { label: t("Mark out"), icon: IconLogout, onClick: markOut, hidden: isIn !== 1 },
    { label: t("Scrub"), icon: IconZoomCheck, onClick: scrub(false), hidden: status !== "up" },
    { label: t("Deep scrub"), icon: IconZoomScan, onClick: scrub(true), hidden: status !== "up" },
  ];
}

export function OsdsTab({ managed }: { managed: boolean }) {
  const tree = useCrushTree();
  const { daemons } = useCephNodes();
  const mayModify = useMayModify();
  const mayAudit = useCan()("/", "Sys.Audit");
  const isRoot = useIsRoot();

  const withDaemon = (osd: CrushItem): Row => ({
    ...osd,
    daemon: daemons.find(({ kind, id, node }) => kind === "osd" && id === osd.id && node === osd.host),
  });
  const columns: Column<Row>[] = [
    { title: t("OSD"), render: ({ name }) => name, sort: ({ id }) => Number(id) },
    {
      title: t("Node"),
      render: ({ host = "" }) => (managed ? <NodeLink node={host} /> : host),
      sort: ({ host = "" }) => host,
    },
    { title: t("Status"), render: (osd) => <OsdStatus osd={osd} /> },
    { title: t("Disk"), render: ({ daemon }) => daemon?.device ?? noValue, wide: true },
    { title: t("Class"), render: (osd) => osd.device_class?.toUpperCase() || noValue, wide: true },
    {
      title: t("Placement groups"),
      render: ({ pgs }) => (pgs === undefined ? noValue : formatNumber(pgs)),
      sort: ({ pgs = 0 }) => pgs,
      align: "right",
      wide: true,
    },
    {
      title: t("Usage"),
      render: (osd) => (
        <Usage used={osd.bytes_used} total={osd.total_space} label={t("Usage of {{name}}", { name: osd.name })} />
      ),
      sort: (osd) => (osd.bytes_used ?? 0) / (osd.total_space || 1),
      width: 220,
      wide: true,
    },
  ];
  const actions = (osd: Row): Action[] => {
    const { daemon } = osd;
    return [
      {
        label: t("Details"),
        icon: IconInfoCircle,
        onClick: () => openDialog(<OsdDetailsDialog id={osd.id} node={daemon?.node ?? "localhost"} />),
        hidden: !mayAudit,
      },
      ...(mayModify ? dataActions(osd) : []),
      ...(mayModify && daemon ? serviceActions(daemon) : []),
      {
        label: t("Destroy"),
        icon: IconTrash,
        danger: true,
        onClick: () => daemon && openDialog(<DestroyOsdDialog daemon={daemon} />),
        hidden: !isRoot || !daemon,
      },
    ];
  };
  const create = isRoot && managed && <AddButton label={t("Create OSD")} dialog={<CreateOsdDialog />} />;
  const description =
    mayModify && !isRoot
      ? t("Each OSD stores data on one disk. Only root@pam can create and destroy OSDs.")
      : t("Each OSD stores data on one disk.");
  return (
    <Panel title={t("OSDs")} description={description} actions={create} flush>
      <Loaded query={tree}>
        {({ root }) => (
          <DataTable
            label={t("OSDs")}
            rows={osdsBelow(root.children)
              .map(withDaemon)
              .sort((a, b) => Number(a.id) - Number(b.id))}
            rowKey={({ name }) => name}
            columns={columns}
            actions={actions}
            empty={<Empty title={t("No OSDs")}>{t("Create an OSD on at least three nodes.")}</Empty>}
          />
        )}
      </Loaded>
    </Panel>
  );
}
