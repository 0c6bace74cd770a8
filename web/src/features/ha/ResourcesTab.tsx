import { Text, TextInput } from "@mantine/core";
import { IconHeartRateMonitor } from "@tabler/icons-react";

import { guestLabel, useResources } from "@/api";
import type { HAResource, HAStatus } from "@/api/wire";
import { t } from "@/i18n";
import { AddButton, DataTable, Empty, NodeLink, noValue, Paged, Panel, useUrlState } from "@/ui";

import HaResourceDialog from "./HaResourceDialog";
import { NodeTable } from "./NodeTable";
import { CheckButton, ProtectionStats, VerdictBadge, verdictText } from "./Protection";
import { resourceActions } from "./resourceActions";
import { Reason, requestedStates, ResourceLink, ResourceState, useMayManage, vmidOf } from "./shared";
import { urgency } from "./verdict";

function Details({ resource: { protection, reason = "", comment } }: { resource: HAResource }) {
  const verdict = protection && protection.verdict !== "inactive" ? verdictText(protection) : "";
  const explained = protection?.verdict === "down" || (protection?.reason && reason.includes(protection.reason));
  const status = [!explained && reason, comment].filter(Boolean).join(" · ");
  return (
    <>
      {verdict && (
        <Text size="sm" style={{ overflowWrap: "anywhere" }}>
          {verdict}
        </Text>
      )}
      <Reason>{status || (verdict ? "" : noValue)}</Reason>
    </>
  );
}

function Resources({ resources }: { resources: HAResource[] }) {
  const mayManage = useMayManage();
  const [search, setSearch] = useUrlState("search");
  const names = new Map(useResources().guests.map((guest) => [guest.vmid, guestLabel(guest)]));
  const name = ({ sid }: HAResource) => names.get(vmidOf(sid)) ?? sid;
  const states = requestedStates();
  const wanted = search.trim().toLowerCase();
  const rows = resources
    .filter((row) => [name(row), row.node, row.comment].join(" ").toLowerCase().includes(wanted))
    .sort((a, b) => urgency(a.protection) - urgency(b.protection) || vmidOf(a.sid) - vmidOf(b.sid));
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
      {resources.length > 0 && <CheckButton />}
      {mayManage && <AddButton label={t("Add resource")} dialog={<HaResourceDialog />} />}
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
              { title: t("Verdict"), render: ({ protection }) => <VerdictBadge protection={protection} /> },
              {
                title: t("Details"),
                render: (row) => <Details resource={row} />,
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
      {!!status.services?.length && <ProtectionStats status={status} />}
      <Resources resources={status.services ?? []} />
      <NodeTable status={status} />
    </>
  );
}
