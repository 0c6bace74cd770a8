import { Button } from "@mantine/core";
import { IconPlus, IconServer2 } from "@tabler/icons-react";

import { useCan, useGet, useResources } from "@/api";
import type { ClusterStatus } from "@/api/wire";
import { t } from "@/i18n";
import {
  DataTable,
  Empty,
  formatDuration,
  formatPercent,
  Loaded,
  NodeLink,
  NodeStatus,
  noValue,
  openDialog,
  Page,
  Panel,
  Usage,
} from "@/ui";

import { AddNodeDialog } from "./AddNodeDialog";

export default function NodesPage() {
  const { nodes, guests, query } = useResources();
  const audit = useCan()("/", "Sys.Audit");
  const members = useGet<ClusterStatus>("/sauh/cluster/status", undefined, { enabled: audit }).data?.nodes;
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
  const add = useCan()("/", "Sys.Modify") && (
    <Button leftSection={<IconPlus size={15} aria-hidden />} onClick={() => openDialog(<AddNodeDialog />)}>
      {t("Add node")}
    </Button>
  );
  return (
    <Page title={t("Nodes")} actions={add}>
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
                { title: t("Status"), render: ({ online }) => <NodeStatus online={online} /> },
                { title: t("Address"), render: ({ member }) => member?.mgmt ?? noValue, wide: true },
                {
                  title: t("Running guests"),
                  render: ({ online, running, total }) =>
                    t("{{used}} of {{total}}", { used: online ? running : noValue, total }),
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
                { title: t("Uptime"), render: ({ uptime }) => (uptime ? formatDuration(uptime) : noValue), wide: true },
                { title: t("Version"), render: ({ member }) => member?.version ?? noValue, wide: true },
              ]}
            />
          )}
        </Loaded>
      </Panel>
    </Page>
  );
}
