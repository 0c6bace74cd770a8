import { Button, Group, SimpleGrid, Text } from "@mantine/core";
import { IconHeartRateMonitor } from "@tabler/icons-react";

import { type Guest, guestLabel, guestSid, path, useGet } from "@/api";
import type { HAExplanation, HAVerdict } from "@/api/wire";
import { t } from "@/i18n";
import {
  ActionMenu,
  DataTable,
  Empty,
  formatTime,
  Loaded,
  NodeLink,
  Notice,
  noValue,
  openDialog,
  Panel,
  Properties,
  RelativeTime,
  sentence,
  Status,
  TextLink,
  yesNo,
} from "@/ui";

import HaResourceDialog from "./HaResourceDialog";
import { GuestProtection } from "./Protection";
import { confirmRecover, editResource, resourceActions } from "./resourceActions";
import { resourceValues } from "./ResourceFields";
import type { Rule } from "./RuleDialog";
import { ruleEffect } from "./RulesTab";
import { Reason, requestedStates, ResourceState, useMayManage } from "./shared";

function State({ resource }: { resource: HAExplanation }) {
  const { sid, state, status, node, target } = resource;
  const rules = useGet<Rule[]>("/cluster/ha/rules", { resource: sid }).data?.filter((rule) => !rule.disable) ?? [];
  const requested = requestedStates()[state];
  return (
    <Panel title={t("State")}>
      <Properties
        rows={[
          [
            t("Status"),
            <Group key="status" gap={8}>
              <ResourceState state={state === "ignored" ? state : status} />
              {resource.since && <RelativeTime time={resource.since} />}
            </Group>,
          ],
          [t("Reason"), status !== "error" && sentence(resource.reason ?? "")],
          [t("Requested"), requested ? `${requested.label}. ${requested.effect}` : state],
          [t("Node"), node && <NodeLink key="node" node={node} />],
          [t("Moving to"), target],
          [t("Returns to"), resource.away && t("{{node}}, after its maintenance", { node: resource.away })],
          [t("Start blocked"), resource.hold !== resource.reason && sentence(resource.hold ?? "")],
          [t("Pending request"), sentence(resource.command ?? "")],
          [t("Failed starts"), resource.failures],
          [t("Failed on"), resource.tried?.join(", ")],
          [t("Failed migrations"), resource.move_failures],
          [
            t("Rules"),
            rules.length === 0
              ? t("None")
              : rules.map((rule) => (
                  <div key={rule.rule}>
                    <TextLink to="/ha/rules">{rule.rule}</TextLink>: {ruleEffect(rule)}{" "}
                    {rule.errors && <Status tone="bad">{t("Conflict")}</Status>}
                  </div>
                )),
          ],
        ]}
      />
    </Panel>
  );
}

function Settings({ resource, name }: { resource: HAExplanation; name: string }) {
  const values = resourceValues(resource);
  const resetOn = [values.panicked && t("Kernel panic"), values.silent && t("Unresponsive guest agent")];
  const actions = useMayManage() && (
    <>
      <Button variant="default" onClick={() => editResource(resource, name)}>
        {t("Edit")}
      </Button>
      <ActionMenu name={t("HA resource {{name}}", { name })} actions={resourceActions(resource, name)} outlined />
    </>
  );
  return (
    <Panel title={t("Settings")} actions={actions}>
      <Properties
        rows={[
          [t("Restart attempts"), values.max_restart],
          [t("Relocation attempts"), values.max_relocate],
          [t("Failback"), yesNo(values.failback)],
          [t("Load balancing"), yesNo(values["auto-rebalance"])],
          [t("Start order"), values.order],
          [t("Start after"), values.after],
          [t("Reset on"), resetOn.filter(Boolean).join(", ")],
          [t("Comment"), values.comment],
        ]}
      />
    </Panel>
  );
}

function Verdict({ verdict: { chosen, ok } }: { verdict: HAVerdict }) {
  if (chosen) return <Status tone="good">{t("First choice")}</Status>;
  return ok ? <Status tone="info">{t("Eligible")}</Status> : <Status tone="warn">{t("Not eligible")}</Status>;
}

function Explanation({ resource, name }: { resource: HAExplanation; name: string }) {
  const recover = useMayManage() && (
    <Button variant="default" onClick={() => confirmRecover(resource.sid, name)}>
      {t("Clear error")}
    </Button>
  );
  const decisions = (resource.log ?? []).map((decision, index) => ({ ...decision, index })).reverse();
  const candidates = resource.nodes?.filter(({ node }) => node !== resource.node) ?? [];
  return (
    <>
      {resource.status === "error" && (
        <Notice tone="bad" title={t("HA has stopped trying to start this guest")} action={recover}>
          {sentence(resource.reason ?? "")}
        </Notice>
      )}
      {resource.protection && <GuestProtection protection={resource.protection} />}
      <SimpleGrid cols={{ base: 1, md: 2 }} spacing={20}>
        <State resource={resource} />
        <Settings resource={resource} name={name} />
      </SimpleGrid>
      {candidates.length > 0 && (
        <Panel title={t("If {{node}} failed now", { node: resource.node ?? "" })} flush>
          <DataTable
            label={t("Recovery targets")}
            rows={candidates}
            rowKey={({ node }) => node}
            empty={null}
            columns={[
              { title: t("Node"), width: "15%", render: ({ node }) => <NodeLink node={node} /> },
              { title: t("Verdict"), width: "20%", render: (verdict) => <Verdict verdict={verdict} /> },
              { title: t("Reason"), render: ({ reason }) => <Reason>{reason}</Reason> },
            ]}
          />
        </Panel>
      )}
      <Panel title={t("Recent decisions")} flush>
        <DataTable
          label={t("Recent decisions")}
          rows={decisions}
          rowKey={({ index }) => index}
          empty={<Empty title={t("No decisions yet")} />}
          columns={[
            { title: t("Time"), width: "22%", render: ({ unix }) => formatTime(unix) },
            { title: t("Status"), width: "13%", render: ({ state }) => <ResourceState state={state} /> },
            { title: t("Node"), width: "12%", render: ({ node, target }) => (target ? `${node} → ${target}` : node) },
            { title: t("Reason"), render: ({ reason }) => <Reason>{reason ?? noValue}</Reason>, wide: true },
          ]}
        />
      </Panel>
    </>
  );
}

export default function GuestHaTab({ guest }: { guest: Guest }) {
  const sid = guestSid(guest);
  const mayManage = useMayManage();
  const configured = useGet<{ sid: string }[]>("/cluster/ha/resources");
  const managed = configured.data?.some((resource) => resource.sid === sid) ?? false;
  const query = useGet<HAExplanation>(path`/sauh/ha/explain/${sid}`, undefined, { enabled: managed });
  if (managed) {
    return <Loaded query={query}>{(resource) => <Explanation resource={resource} name={guestLabel(guest)} />}</Loaded>;
  }
  const enable = mayManage && (
    <Button onClick={() => openDialog(<HaResourceDialog guest={guest} />)}>{t("Enable HA")}</Button>
  );
  return (
    <Panel flush>
      <Loaded query={configured}>
        {() => (
          <Empty icon={IconHeartRateMonitor} title={t("Not HA-managed")} action={enable}>
            <Text inherit>
              {t("If node {{node}} fails, this guest stays down until the node returns.", { node: guest.node })}
            </Text>
          </Empty>
        )}
      </Loaded>
    </Panel>
  );
}
