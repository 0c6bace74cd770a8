import { Button, Group } from "@mantine/core";
import { IconServer2 } from "@tabler/icons-react";

import { useCan, useClusterStatus, useHaNodes, useIsRoot, useResources } from "@/api";
import { t } from "@/i18n";
import {
  AddButton,
  DataTable,
  Empty,
  formatPercent,
  Loaded,
  NodeLink,
  NodeMode,
  NodeStatus,
  noValue,
  openDialog,
  Page,
  Panel,
  Status,
  Usage,
} from "@/ui";

import AddNodeDialog from "./AddNodeDialog";
import { openSupportBundle } from "./supportBundle";
import UpdateDialog from "./UpdateDialog";
import { isUnfinished, UpdateProgress, useMayUpdate, useUpdate } from "./UpdateProgress";

export default function NodesPage() {
  const { nodes, guests, query } = useResources();
  const members = useClusterStatus().data?.nodes;
  const haNode = useHaNodes();
  const rows = nodes.map((node) => {
    const own = guests.filter((guest) => guest.node === node.node && !guest.template);
    return {
      ...node,
      online: node.status === "online",
      member: members?.find(({ name }) => name === node.node),
      running: own.filter(({ status }) => status === "running").length,
      total: own.length,
    };
  });
  const add = useCan()("/", "Sys.Modify") && <AddButton label={t("Add node")} dialog={<AddNodeDialog />} />;
  const unfinished = isUnfinished(useUpdate());
  const update = useMayUpdate() && !unfinished && (
    <Button variant="default" onClick={() => openDialog(<UpdateDialog />)}>
      {t("Update cluster")}
    </Button>
  );
  const bundle = useIsRoot() && (
    <Button variant="default" onClick={openSupportBundle}>
      {t("Support bundle")}
    </Button>
  );
  return (
    <Page
      title={t("Nodes")}
      actions={
        <>
          {bundle}
          {update}
          {add}
        </>
      }
    >
      <Panel flush>
        <Loaded query={query}>
          {() => (
            <DataTable
              label={t("Nodes")}
              rows={rows}
              rowKey={({ node }) => node}
              empty={<Empty icon={IconServer2} title={t("No nodes")} />}
              columns={[
                { title: t("Name"), render: ({ node }) => <NodeLink node={node} />, sort: ({ node }) => node },
                {
                  title: t("Status"),
                  render: ({ node, online, member }) => (
                    <Group gap={4}>
                      <NodeStatus online={online} />
                      {member?.lost && <Status tone="warn">{t("Must join again")}</Status>}
                      {member?.suspended && <Status tone="bad">{t("Disk full")}</Status>}
                      <NodeMode mode={haNode(node)?.mode} />
                    </Group>
                  ),
                },
                {
                  title: t("Quorum"),
                  render: ({ member }) => {
                    if (!member) return noValue;
                    if (member.votes === 0) return t("No vote");
                    return member.witness ? t("Witness") : t("Voter");
                  },
                  sort: ({ member }) => member?.votes ?? 0,
                  wide: true,
                },
                { title: t("Address"), render: ({ member }) => member?.mgmt ?? noValue, wide: true },
                {
                  title: t("Running"),
                  render: ({ online, running, total, witness }) =>
                    witness ? noValue : t("{{used}} of {{total}}", { used: online ? running : noValue, total }),
                  sort: ({ running }) => running,
                },
                {
                  title: "CPU",
                  render: ({ cpu, maxcpu }) => (maxcpu ? formatPercent(cpu) : noValue),
                  sort: ({ cpu }) => cpu ?? 0,
                },
                {
                  title: t("Memory"),
                  render: ({ mem, maxmem }) => <Usage used={mem} total={maxmem} label={t("Memory")} />,
                  sort: ({ mem }) => mem ?? 0,
                  wide: true,
                },
                {
                  title: t("Root disk"),
                  render: ({ disk, maxdisk }) => <Usage used={disk} total={maxdisk} label={t("Root disk")} />,
                  wide: true,
                },
                { title: t("Version"), render: ({ member }) => member?.version ?? noValue, wide: true },
              ]}
            />
          )}
        </Loaded>
      </Panel>
      <UpdateProgress />
    </Page>
  );
}
