import { Checkbox, Group, Input, MultiSelect, NativeSelect, Stack, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import type { ReactNode } from "react";

import { api, guestLabel, guestSid, path, setOrDelete, splitList, useHaStatus, useResources } from "@/api";
import { t } from "@/i18n";
import { FormDialog, NumberInput, required } from "@/ui";

import { vmidOf } from "./shared";

export interface Rule {
  rule: string;
  type: "node-affinity" | "resource-affinity";
  resources: string;
  /** Names with optional priorities: "n1:2,n2". */
  nodes?: string;
  affinity?: "positive" | "negative";
  domain?: string;
  weight?: number;
  strict: 0 | 1;
  disable?: 0 | 1;
  comment?: string;
  errors?: Record<string, string>;
  digest: string;
}

/** The priority of each node of a rule; "" is the default. */
type Priorities = Record<string, string | number>;

export function rulePriorities(rule?: Rule): Priorities {
  return Object.fromEntries(splitList(rule?.nodes).map((entry) => [...entry.split(":"), ""].slice(0, 2))) as Priorities;
}

export const rulePath = (rule: Rule) => path`/cluster/ha/rules/${rule.rule}`;

function NodeChoice(props: { value: Priorities; onChange: (value: Priorities) => void; error: ReactNode }) {
  const { value, onChange, error } = props;
  const names = new Set([...useResources().hosts.map(({ node }) => node), ...Object.keys(value)]);
  const toggle = (name: string) => {
    const { [name]: priority, ...others } = value;
    onChange(priority === undefined ? { ...value, [name]: "" } : others);
  };
  return (
    <Input.Wrapper
      label={t("Nodes")}
      labelElement="div"
      description={t("Guests prefer the nodes with the highest priority.")}
      error={error}
    >
      <Stack gap={4} mb={6} role="group" aria-label={t("Nodes")} data-path="nodes" tabIndex={-1}>
        {[...names].map((name) => (
          <Group key={name} justify="space-between" mih={30} wrap="nowrap">
            <Checkbox label={name} checked={value[name] !== undefined} onChange={() => toggle(name)} />
            {value[name] !== undefined && (
              <NumberInput
                size="xs"
                w={130}
                leftSection={
                  <Text size="xs" c="dimmed">
                    {t("Priority")}
                  </Text>
                }
                leftSectionWidth={70}
                leftSectionPointerEvents="none"
                aria-label={t("Priority of {{node}}", { node: name })}
                placeholder="0"
                value={value[name]}
                onChange={(priority) => onChange({ ...value, [name]: priority })}
              />
            )}
          </Group>
        ))}
      </Stack>
    </Input.Wrapper>
  );
}

/** Creates a rule, or edits the given one. */
export function RuleDialog({ rule }: { rule?: Rule }) {
  const { guests } = useResources();
  const names = new Map(guests.map((guest) => [guest.vmid, guestLabel(guest)]));
  const services = useHaStatus().data?.services ?? [];
  // A rule may name a guest by its number.
  const fullSid = (sid: string) => {
    const guest = guests.find(({ vmid }) => vmid === vmidOf(sid));
    return guest ? guestSid(guest) : sid;
  };
  const form = useForm({
    initialValues: {
      rule: rule?.rule ?? "",
      kind: rule?.type === "resource-affinity" ? (rule.affinity ?? "positive") : "nodes",
      resources: splitList(rule?.resources).map(fullSid),
      nodes: rulePriorities(rule),
      domain: rule?.domain ?? "node",
      strict: rule?.strict === 1,
      weight: (rule?.weight ?? "") as number | string,
      comment: rule?.comment ?? "",
    },
    validate: {
      rule: required,
      resources: (list, { kind }) =>
        kind !== "nodes" && list.length < 2 ? t("Choose at least two guests.") : required(list),
      nodes: (nodes, { kind }) => (kind === "nodes" ? required(Object.keys(nodes)) : null),
    },
  });
  const { kind, strict } = form.values;
  const byNode = kind === "nodes";
  const kinds = [
    { value: "nodes", label: t("Node affinity: run guests on certain nodes") },
    { value: "positive", label: t("Resource affinity: keep guests together") },
    { value: "negative", label: t("Resource affinity: keep guests apart") },
  ];
  const save = (values: typeof form.values) => {
    const nodes = Object.entries(values.nodes).map(([name, priority]) => (priority ? `${name}:${priority}` : name));
    const own: Record<string, string | number> = byNode
      ? { nodes: nodes.join(",") }
      : { affinity: kind, domain: values.domain === "node" ? "" : values.domain, weight: strict ? "" : values.weight };
    const params = setOrDelete(
      { ...own, resources: values.resources.join(","), strict, comment: values.comment },
      rule ?? {},
    );
    const type = byNode ? "node-affinity" : "resource-affinity";
    return rule
      ? api.put(rulePath(rule), { ...params, type, digest: rule.digest })
      : api.post("/cluster/ha/rules", { ...params, type, rule: values.rule.trim() });
  };
  return (
    <FormDialog
      title={rule ? t("Edit rule {{name}}", { name: rule.rule }) : t("Create rule")}
      submitLabel={rule ? t("Save") : t("Create")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "rule" : undefined)}
      onSubmit={save}
    >
      {!rule && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("rule")} />}
      {!(rule && byNode) && (
        <NativeSelect
          label={t("Type")}
          data={rule ? kinds.slice(1) : kinds}
          {...form.getInputProps("kind")}
          onChange={({ currentTarget: { value } }) =>
            form.setValues({ kind: value, strict: rule ? strict : value !== "nodes" })
          }
        />
      )}
      <MultiSelect
        label={t("Guests")}
        description={t("Rules apply only to HA-managed guests.")}
        searchable
        limit={100}
        hidePickedOptions
        data={services.map(({ sid }) => ({ value: sid, label: names.get(vmidOf(sid)) ?? sid }))}
        {...form.getInputProps("resources")}
      />
      {byNode ? (
        <NodeChoice
          value={form.values.nodes}
          onChange={(nodes) => form.setFieldValue("nodes", nodes)}
          error={form.errors.nodes}
        />
      ) : (
        <NativeSelect
          label={t("Scope")}
          description={form.values.domain !== "node" && t("Label the nodes first, with sauh node label.")}
          data={[
            { value: "node", label: t("Node") },
            { value: "rack", label: t("Rack") },
            { value: "site", label: t("Site") },
          ]}
          {...form.getInputProps("domain")}
        />
      )}
      <Checkbox
        label={t("Strict")}
        description={t("A guest stays stopped rather than break the rule.")}
        {...form.getInputProps("strict", { type: "checkbox" })}
      />
      {!byNode && !strict && (
        <NumberInput
          label={t("Weight")}
          description={t("1 to 1000. If rules compete, the higher weight wins.")}
          {...form.getInputProps("weight")}
        />
      )}
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
    </FormDialog>
  );
}
