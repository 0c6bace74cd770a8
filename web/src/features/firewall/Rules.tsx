import { Autocomplete, Checkbox, NativeSelect, SimpleGrid, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconWall } from "@tabler/icons-react";
import type { ReactNode } from "react";

import { api, ApiError, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import {
  type Action,
  AddButton,
  confirm,
  DataTable,
  Empty,
  FormDialog,
  Loaded,
  notifyError,
  openDialog,
  Panel,
  Status,
} from "@/ui";

import { clusterBase, type Scope, slow } from "./scope";

const texts = [
  "type",
  "action",
  "macro",
  "iface",
  "source",
  "dest",
  "proto",
  "dport",
  "sport",
  "icmp-type",
  "log",
  "comment",
] as const;

type Rule = Partial<Record<(typeof texts)[number], string>> & { pos: number; enable: number; digest: string };

interface RuleList {
  scope: Scope;
  /** The API path of the list: the scope's own rules or a security group. */
  list: string;
}

const isGroupList = ({ scope, list }: RuleList) => list !== `${scope.base}/rules`;
const sameRule = (a: Rule, b: Rule) => a.enable === b.enable && texts.every((key) => a[key] === b[key]);

/**
 * A rule is addressed by position, so check that the same rule is still there. Other changes to the file are allowed.
 */
async function currentDigest(list: string, rule: Rule): Promise<string> {
  const now = (await api.get<Rule[]>(list))[rule.pos];
  if (!now || !sameRule(now, rule))
    throw new ApiError(
      t("Someone else has changed or moved this rule. Close this dialog and check the list."),
      500,
      "conflict",
    );
  return now.digest;
}

function RuleDialog({ rule, ...of }: RuleList & { rule?: Rule }) {
  const { scope, list } = of;
  const audit = useCan()("/", "Sys.Audit");
  const macros =
    useGet<{ macro: string }[]>(`${clusterBase}/macros`, undefined, { poll: false, live: false }).data ?? [];
  const groups =
    useGet<{ group: string }[]>(`${clusterBase}/groups`, undefined, slow).data?.map(({ group }) => group) ?? [];
  const ownRefs =
    useGet<{ ref: string }[]>(`${scope.base}/refs`, undefined, { ...slow, enabled: !scope.forNodes }).data ?? [];
  const sharedRefs =
    useGet<{ ref: string }[]>(`${clusterBase}/refs`, undefined, { ...slow, enabled: audit }).data ?? [];
  const refs = [...new Set([...ownRefs, ...sharedRefs].map(({ ref }) => ref))];
  const initial = Object.fromEntries(texts.map((key) => [key, rule?.[key] ?? ""])) as Record<
    (typeof texts)[number],
    string
  >;
  const form = useForm({
    initialValues: {
      ...initial,
      log: initial.log.replace("nolog", ""),
      type: rule?.type ?? "in",
      action: (rule?.type !== "group" && rule?.action) || "ACCEPT",
      group: (rule?.type === "group" && rule.action) || "",
      enable: rule?.enable !== 0,
    },
  });
  const isGroup = form.values.type === "group";
  const byMacro = form.values.macro !== "";
  const directions = [
    { value: "in", label: t("Incoming") },
    { value: "out", label: t("Outgoing") },
    ...(isGroupList(of) || groups.length === 0 ? [] : [{ value: "group", label: t("Security group") }]),
  ];
  const send = async ({ group, enable, ...values }: typeof form.values) => {
    const { type, iface, comment } = values;
    const ports = byMacro ? { proto: "", dport: "", sport: "", "icmp-type": "" } : {};
    const wanted: Partial<typeof values> = isGroup
      ? { type, iface, comment, action: group || groups[0] }
      : { ...values, ...ports };
    const params = { ...Object.fromEntries(texts.map((key) => [key, wanted[key]?.trim() || undefined])), enable };
    if (!rule) return api.post(list, params);
    const cleared = texts.filter((key) => rule[key] && !wanted[key]?.trim()).join(",");
    return api.put(`${list}/${rule.pos}`, {
      ...params,
      delete: cleared || undefined,
      digest: await currentDigest(list, rule),
    });
  };
  return (
    <FormDialog
      title={rule ? t("Edit rule {{number}}", { number: rule.pos + 1 }) : t("Add rule")}
      size="lg"
      submitLabel={rule ? t("Save") : t("Add")}
      form={form}
      onSubmit={send}
    >
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <NativeSelect data-autofocus label={t("Direction")} data={directions} {...form.getInputProps("type")} />
        {isGroup ? (
          <NativeSelect label={t("Security group")} data={groups} {...form.getInputProps("group")} />
        ) : (
          <>
            <NativeSelect label={t("Action")} data={actions()} {...form.getInputProps("action")} />
            <NativeSelect
              label={t("Service")}
              data={[{ value: "", label: t("Protocol and ports") }, ...macros.map(({ macro }) => macro)]}
              {...form.getInputProps("macro")}
            />
            <Autocomplete
              label={t("Protocol")}
              placeholder={t("Any")}
              data={["tcp", "udp", "icmp", "ipv6-icmp"]}
              disabled={byMacro}
              {...form.getInputProps("proto")}
            />
            {!byMacro && (
              <>
                <TextInput label={t("Source port")} placeholder={t("Any")} {...form.getInputProps("sport")} />
                <TextInput
                  label={t("Destination port")}
                  placeholder={t("Any")}
                  description={t("A port, a list (80,443) or a range (8000:8100).")}
                  {...form.getInputProps("dport")}
                />
              </>
            )}
            {!byMacro && (form.values.proto.includes("icmp") || form.values["icmp-type"]) && (
              <TextInput label={t("ICMP type")} placeholder={t("Any")} {...form.getInputProps("icmp-type")} />
            )}
            <Autocomplete
              label={t("Source")}
              placeholder={t("Any")}
              description={t("An address, a network, an alias or an IP set.")}
              data={refs}
              {...form.getInputProps("source")}
            />
            <Autocomplete label={t("Destination")} placeholder={t("Any")} data={refs} {...form.getInputProps("dest")} />
            <NativeSelect label={t("Log level")} data={logLevels()} {...form.getInputProps("log")} />
          </>
        )}
        {!isGroupList(of) && (
          <TextInput
            label={scope.forNodes ? t("Interface") : "NIC"}
            placeholder={t("All, or one such as {{name}}", { name: scope.forNodes ? "vmbr0" : "net0" })}
            {...form.getInputProps("iface")}
          />
        )}
      </SimpleGrid>
      {scope.forNodes && !rule && (
        <Text size="sm" c="dimmed">
          {t("Once a node has a rule, it drops other incoming traffic unless you set another policy.")}{" "}
          {t(
            "Unless a rule blocks them, SSH and this page are reachable from the node's networks and the IP set management.",
          )}
        </Text>
      )}
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
      <Checkbox label={t("Enabled")} {...form.getInputProps("enable", { type: "checkbox" })} />
    </FormDialog>
  );
}

export function logLevels() {
  return [{ value: "", label: t("No logging") }, ..."emerg alert crit err warning notice info debug".split(" ")];
}

export function actions() {
  return ["ACCEPT", "DROP", "REJECT"].map((value) => ({ value, label: actionName(value) }));
}

export function actionName(action = ""): string {
  return { ACCEPT: t("Accept"), DROP: t("Drop"), REJECT: t("Reject") }[action] ?? action;
}

function service(rule: Rule): string {
  const ports = [
    rule.proto,
    rule.dport,
    rule["icmp-type"],
    rule.sport && t("from port {{port}}", { port: rule.sport }),
  ];
  return rule.macro ?? (ports.filter(Boolean).join(" ") || t("Any"));
}

function direction(rule: Rule): string {
  const name = { in: t("Incoming"), out: t("Outgoing") }[rule.type ?? ""] ?? t("Security group");
  return rule.iface ? `${name}, ${rule.iface}` : name;
}

export function Rules({
  title,
  description,
  buttons,
  ...of
}: RuleList & { title: string; description?: string; buttons?: ReactNode }) {
  const { scope, list } = of;
  const query = useGet<Rule[]>(list, undefined, slow);
  const menu = (rule: Rule): Action[] => {
    if (!scope.mayEdit) return [];
    const at = `${list}/${rule.pos}`;
    const change = (label: string, params: object) => ({
      label,
      onClick: () =>
        currentDigest(list, rule)
          .then((digest) => api.put(at, { ...params, digest }))
          .catch((error: unknown) => notifyError(label, error)),
    });
    return [
      { label: t("Edit"), onClick: () => openDialog(<RuleDialog {...of} rule={rule} />) },
      change(rule.enable ? t("Disable") : t("Enable"), { enable: !rule.enable }),
      { ...change(t("Move up"), { moveto: rule.pos - 1 }), hidden: rule.pos === 0 },
      // The rule is inserted before the one at position moveto.
      { ...change(t("Move down"), { moveto: rule.pos + 2 }), hidden: rule.pos + 1 === query.data?.length },
      {
        label: t("Delete"),
        danger: true,
        onClick: () =>
          confirm({
            title: t("Delete rule {{number}}?", { number: rule.pos + 1 }),
            message: [direction(rule), actionName(rule.action), rule.type !== "group" && service(rule), rule.comment]
              .filter(Boolean)
              .join(" · "),
            submitLabel: t("Delete"),
            danger: true,
            onConfirm: async () => api.delete(at, { digest: await currentDigest(list, rule) }),
          }),
      },
    ];
  };
  const matched = (text: (rule: Rule) => string | undefined) => (rule: Rule) =>
    rule.type !== "group" && (text(rule) ?? t("Any"));
  const status = (rule: Rule) => {
    if (!rule.enable) return <Status tone="neutral">{`${actionName(rule.action)} · ${t("Disabled")}`}</Status>;
    return (
      <Status tone={rule.type === "group" ? "info" : rule.action === "ACCEPT" ? "good" : "bad"}>
        {actionName(rule.action)}
      </Status>
    );
  };
  return (
    <Panel
      title={title}
      description={description}
      flush
      actions={
        scope.mayEdit && (
          <>
            <AddButton secondary={isGroupList(of)} label={t("Add rule")} dialog={<RuleDialog {...of} />} />
            {buttons}
          </>
        )
      }
    >
      <Loaded query={query}>
        {(rules) => (
          <DataTable
            label={title}
            rows={rules}
            rowKey={({ pos }) => pos}
            rowName={({ pos }) => t("rule {{number}}", { number: pos + 1 })}
            actions={menu}
            empty={<Empty icon={IconWall} title={t("No rules")} />}
            columns={[
              {
                title: "#",
                render: ({ pos }) => (
                  <Text inherit c="dimmed">
                    {pos + 1}
                  </Text>
                ),
                width: 1,
              },
              { title: t("Direction"), render: direction },
              { title: t("Action"), render: status },
              { title: t("Service"), render: matched(service) },
              { title: t("Source"), render: matched(({ source }) => source), wide: true },
              { title: t("Destination"), render: matched(({ dest }) => dest), wide: true },
              { title: t("Log level"), render: ({ log }) => log?.replace("nolog", ""), wide: true },
              { title: t("Comment"), render: ({ comment }) => comment, wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}
