import { Button, Group, TextInput } from "@mantine/core";
import { IconHeartRateMonitor, IconPlus } from "@tabler/icons-react";

import { guestLabel, useResources } from "@/api";
import type { HANodeStatus, HAResource, HAStatus } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, Empty, NodeLink, noValue, openDialog, Panel, Status, type Tone, useUrlState } from "@/ui";

import { arm, DisarmDialog, disarmedUntil } from "./arming";
import HaResourceDialog from "./HaResourceDialog";
import MaintenanceButton from "./MaintenanceButton";
import { resourceActions } from "./resourceActions";
import {
  deviceLabel,
  Paged,
  Reason,
  requestedStates,
  ResourceLink,
  ResourceState,
  useMayManage,
  vmidOf,
} from "./shared";

function NodeState({ node }: { node: HANodeStatus }) {
  const looks: Record<string, [Tone, string]> = {
    online: ["good", t("Online")],
    suspect: ["warn", t("Not responding")],
    fenced: ["bad", t("Fenced")],
    left: ["neutral", t("Powered off")],
  };
  const [tone, label] = looks[node.state] ?? ["neutral", node.state];
  return (
    <Group gap={4}>
      <Status tone={tone}>{label}</Status>
      {node.mode && <Status tone="warn">{node.mode === "maintenance" ? t("Maintenance") : t("Shutting down")}</Status>}
      {node.disarm && <Status tone="warn">{disarmedUntil(node.until)}</Status>}
      {node.quarantine && <Status tone="warn">{t("Quarantined")}</Status>}
      <Reason>{node.lost ? t("Unavailable: {{what}}", { what: node.lost }) : node.quarantine}</Reason>
    </Group>
  );
}

function Nodes({ status }: { status: HAStatus }) {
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

/** Resources that need attention come first. */
const urgency = ({ status }: HAResource) => (["error", "recovery", "fence"].includes(status ?? "") ? 0 : 1);

function Resources({ resources }: { resources: HAResource[] }) {
  const mayManage = useMayManage();
  const [search, setSearch] = useUrlState("search");
  const names = new Map(useResources().guests.map((guest) => [guest.vmid, guestLabel(guest)]));
  const name = ({ sid }: HAResource) => names.get(vmidOf(sid)) ?? sid;
  const states = requestedStates();
  const wanted = search.trim().toLowerCase();
  const rows = resources
    .filter((row) => [name(row), row.node, row.comment].join(" ").toLowerCase().includes(wanted))
    .sort((a, b) => urgency(a) - urgency(b) || vmidOf(a.sid) - vmidOf(b.sid));
  const actions = (
    <>
      {resources.length > 0 && (
        <TextInput
          size="xs"
          w={160}
          type="search"
          aria-label={t("Filter resources")}
          placeholder={t("Filter resources")}
          value={search}
          onChange={(event) => setSearch(event.currentTarget.value)}
        />
      )}
      {mayManage && (
        <Button leftSection={<IconPlus size={15} aria-hidden />} onClick={() => openDialog(<HaResourceDialog />)}>
          {t("Add resource")}
        </Button>
      )}
    </>
  );
  const empty =
    resources.length > 0 ? (
      <Empty title={t("Nothing matches your search.")} />
    ) : (
      <Empty icon={IconHeartRateMonitor} title={t("No HA resources")}>
        {t("Add a guest, and HA restarts it on another node if its node fails.")}
      </Empty>
    );
  return (
    <Panel title={t("Resources")} actions={actions} flush>
      <Paged rows={rows}>
        {(page) => (
          <DataTable
            label={t("Resources")}
            rows={page}
            rowKey={({ sid }) => sid}
            rowName={name}
            empty={empty}
            actions={mayManage ? (row) => resourceActions(row, name(row)) : undefined}
            columns={[
              { title: t("Guest"), render: ({ sid }) => <ResourceLink sid={sid} /> },
              {
                title: t("Status"),
                render: (row) => <ResourceState state={row.state === "ignored" ? row.state : row.status} />,
              },
              { title: t("Requested"), render: ({ state }) => states[state]?.label ?? state, wide: true },
              {
                title: t("Node"),
                render: ({ node, target }) => (
                  <>
                    {node ? <NodeLink node={node} /> : noValue}
                    {target && ` → ${target}`}
                  </>
                ),
              },
              {
                title: t("Details"),
                render: (row) => <Reason>{[row.reason, row.comment].filter(Boolean).join(" · ") || noValue}</Reason>,
                wide: true,
                width: "35%",
              },
            ]}
          />
        )}
      </Paged>
    </Panel>
  );
}

export function ResourcesTab({ status }: { status: HAStatus }) {
  return (
    <>
      <Resources resources={status.services ?? []} />
      <Nodes status={status} />
    </>
  );
}
