import { Group } from "@mantine/core";

import type { HANodeStatus, HAStatus } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, Empty, NodeLink, NodeMode, openDialog, Panel, Status, type Tone } from "@/ui";

import { arm, DisarmDialog, disarmedUntil } from "./arming";
import MaintenanceButton from "./MaintenanceButton";
import { deviceLabel, Reason, useMayManage } from "./shared";

function NodeState({ node }: { node: HANodeStatus }) {
  const badges: Record<string, [Tone, string]> = {
    online: ["good", t("Online")],
    suspect: ["warn", t("Not responding")],
    fenced: ["bad", t("Fenced")],
    left: ["neutral", t("Powered off")],
  };
  const [tone, label] = badges[node.state] ?? ["neutral", node.state];
  return (
    <Group gap={4}>
      <Status tone={tone}>{label}</Status>
      <NodeMode mode={node.mode} />
      {node.disarm && <Status tone="warn">{disarmedUntil(node.until)}</Status>}
      {node.quarantine && <Status tone="warn">{t("Quarantined")}</Status>}
      <Reason>{node.lost ? t("Unavailable: {{what}}", { what: node.lost }) : node.quarantine}</Reason>
    </Group>
  );
}

export function NodeTable({ status }: { status: HAStatus }) {
  const mayManage = useMayManage();
  const counts = new Map<string | undefined, number>();
  for (const { node } of status.services ?? []) counts.set(node, (counts.get(node) ?? 0) + 1);
  const fencing = ({ fencing = [] }: HANodeStatus) => {
    const usable = fencing.filter(({ grade }) => grade !== "worthless");
    return usable.map(({ method }) => deviceLabel(method)).join(", ") || t("Lease only");
  };
  return (
    <Panel title={t("Nodes")} flush>
      <DataTable
        label={t("Nodes")}
        rows={status.nodes ?? []}
        rowKey={({ node }) => node}
        empty={<Empty title={t("No nodes")} />}
        actions={({ node, disarm }) => [
          { label: t("Arm HA"), hidden: !mayManage || !disarm, onClick: () => arm(node) },
          {
            label: t("Disarm HA"),
            hidden: !mayManage || !!disarm,
            onClick: () => openDialog(<DisarmDialog node={node} />),
          },
        ]}
        columns={[
          {
            title: t("Node"),
            render: ({ node }) => (
              <Group gap={8}>
                <NodeLink node={node} />
                {node === status.manager && <Status tone="info">{t("Manager")}</Status>}
              </Group>
            ),
          },
          { title: t("Status"), render: (node) => <NodeState node={node} /> },
          { title: t("Resources"), render: ({ node }) => counts.get(node) ?? 0, wide: true },
          { title: t("Fencing"), render: fencing, wide: true },
          ...(mayManage
            ? [
                {
                  title: t("Maintenance"),
                  align: "right" as const,
                  render: ({ node }: HANodeStatus) => <MaintenanceButton node={node} />,
                },
              ]
            : []),
        ]}
      />
    </Panel>
  );
}
