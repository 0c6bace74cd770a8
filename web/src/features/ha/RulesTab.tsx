import { Group, Text } from "@mantine/core";
import { IconPencil, IconRoute, IconToggleLeft, IconTrash } from "@tabler/icons-react";

import { api, splitList, useGet } from "@/api";
import { t } from "@/i18n";
import { type Action, AddButton, confirm, DataTable, Empty, Loaded, openDialog, Panel, run, Status } from "@/ui";

import { type Rule, RuleDialog, rulePath, rulePriorities } from "./RuleDialog";
import { Reason, ResourceLink, useMayManage } from "./shared";

/** Describes the constraint that a rule places on its guests. */
export function ruleEffect(rule: Rule): string {
  if (rule.type === "node-affinity") {
    const nodes = Object.entries(rulePriorities(rule))
      .map(([node, priority]) => (priority ? t("{{node}} (priority {{priority}})", { node, priority }) : node))
      .join(", ");
    return rule.strict ? t("Run only on {{nodes}}", { nodes }) : t("Prefer {{nodes}}", { nodes });
  }
  const effects: Record<string, [together: string, apart: string]> = {
    node: [t("Keep on the same node"), t("Keep on different nodes")],
    rack: [t("Keep in the same rack"), t("Keep in different racks")],
    site: [t("Keep at the same site"), t("Keep at different sites")],
  };
  const effect = effects[rule.domain ?? "node"]?.[rule.affinity === "negative" ? 1 : 0] ?? "";
  return rule.strict ? effect : t("{{effect}}, if possible", { effect });
}

function actions(rule: Rule): Action[] {
  const toggle = rule.disable ? t("Enable") : t("Disable");
  return [
    { label: t("Edit"), icon: IconPencil, onClick: () => openDialog(<RuleDialog rule={rule} />) },
    {
      label: toggle,
      icon: IconToggleLeft,
      onClick: () =>
        run(
          `${toggle}: ${rule.rule}`,
          api.put(rulePath(rule), { type: rule.type, ...(rule.disable ? { delete: "disable" } : { disable: true }) }),
        ),
    },
    {
      label: t("Delete"),
      icon: IconTrash,
      danger: true,
      onClick: () =>
        confirm({
          title: t("Delete rule {{name}}?", { name: rule.rule }),
          message: t("Its guests stay HA-managed, but the rule no longer limits where they run."),
          submitLabel: t("Delete"),
          danger: true,
          onConfirm: () => api.delete(rulePath(rule)),
        }),
    },
  ];
}

function RuleState({ rule }: { rule: Rule }) {
  if (rule.disable) return <Status tone="neutral">{t("Disabled")}</Status>;
  if (!rule.errors) return <Status tone="good">{t("Enabled")}</Status>;
  return (
    <>
      <Status tone="bad">{t("Conflict")}</Status> <Reason>{Object.values(rule.errors).join("; ")}</Reason>
    </>
  );
}

export function RulesTab() {
  const query = useGet<Rule[]>("/cluster/ha/rules");
  const mayManage = useMayManage();
  const create = mayManage && <AddButton label={t("Create rule")} dialog={<RuleDialog />} />;
  return (
    <Panel
      title={t("Rules")}
      description={t("HA migrates guests as soon as a rule requires it.")}
      actions={create}
      flush
    >
      <Loaded query={query}>
        {(rules) => (
          <DataTable
            label={t("Rules")}
            rows={rules}
            rowKey={({ rule }) => rule}
            actions={mayManage ? actions : undefined}
            empty={
              <Empty icon={IconRoute} title={t("No rules")}>
                {t("A rule ties guests to certain nodes, or keeps them together or apart.")}
              </Empty>
            }
            columns={[
              {
                title: t("Name"),
                sort: ({ rule }) => rule,
                render: ({ rule, comment }) => (
                  <>
                    {rule}
                    <Text size="xs" c="dimmed">
                      {comment}
                    </Text>
                  </>
                ),
              },
              {
                title: t("Guests"),
                wide: true,
                render: ({ resources }) => (
                  <Group gap="2px 12px">
                    {splitList(resources).map((sid) => (
                      <ResourceLink key={sid} sid={sid} />
                    ))}
                  </Group>
                ),
              },
              { title: t("Placement"), render: ruleEffect },
              { title: t("Status"), render: (rule) => <RuleState rule={rule} /> },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}
