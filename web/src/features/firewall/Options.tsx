import { Button, Checkbox, NativeSelect, SimpleGrid } from "@mantine/core";
import { useForm } from "@mantine/form";
import type { ReactNode } from "react";

import { api, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { FormDialog, Notice, openDialog, Panel, Properties, Status, TextLink } from "@/ui";

import { actionName, actions, logLevels } from "./Rules";
import { clusterBase, type Options, type Scope, slow } from "./scope";

interface Props {
  scope: Scope;
  /** The name of the guest or node. */
  name: string;
  options: Options;
  enableLabel: string;
  /** The other switches: option, default and label. */
  flags: [string, boolean, string][];
}

/** Nodes take their policies from the cluster. */
function policiesOf({ scope, options }: Props): [string, string, string][] {
  if (scope.forNodes) return [];
  return [
    ["policy_in", String(options.policy_in ?? "DROP"), t("Incoming policy")],
    ["policy_out", String(options.policy_out ?? "ACCEPT"), t("Outgoing policy")],
  ];
}

function OptionsDialog(props: Props) {
  const { scope, name, options, enableLabel, flags } = props;
  const policies = policiesOf(props);
  const level = (key: string) => String(options[key] ?? "").replace("nolog", "");
  const form = useForm<Record<string, string | boolean>>({
    initialValues: {
      enable: options.enable === 1,
      log_level_in: level("log_level_in"),
      log_level_out: level("log_level_out"),
      ...Object.fromEntries(policies.map(([key, value]) => [key, value])),
      ...Object.fromEntries(flags.map(([key, preset]) => [key, key in options ? options[key] === 1 : preset])),
    },
  });
  const flag = (key: string, label: string) => (
    <Checkbox key={key} label={label} {...form.getInputProps(key, { type: "checkbox" })} />
  );
  return (
    <FormDialog
      title={t("Firewall options of {{name}}", { name })}
      size="lg"
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) => {
        const changed = Object.entries(values).filter(([key]) => form.isDirty(key));
        return api.put(
          `${scope.base}/options`,
          Object.fromEntries(changed.map(([key, value]) => [key, value === "" ? "nolog" : value])),
        );
      }}
    >
      {flag("enable", enableLabel)}
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        {policies.map(([key, , label]) => (
          <NativeSelect key={key} label={label} data={actions()} {...form.getInputProps(key)} />
        ))}
        <NativeSelect
          label={t("Log dropped incoming packets")}
          data={logLevels()}
          {...form.getInputProps("log_level_in")}
        />
        <NativeSelect
          label={t("Log dropped outgoing packets")}
          data={logLevels()}
          {...form.getInputProps("log_level_out")}
        />
      </SimpleGrid>
      {flags.map(([key, , label]) => flag(key, label))}
    </FormDialog>
  );
}

/** The firewall options of a guest or node, with a warning if the cluster's firewall is off. */
export function OptionsPanel(props: Props) {
  const { scope, options } = props;
  const audit = useCan()("/", "Sys.Audit");
  const cluster = useGet<Options>(`${clusterBase}/options`, undefined, { ...slow, enabled: audit }).data;
  const enabled = options.enable === 1;
  const rows: [string, ReactNode][] = [
    [
      t("Status"),
      <Status key="status" tone={enabled ? "good" : "neutral"}>
        {enabled ? t("Enabled") : t("Disabled")}
      </Status>,
    ],
    ...policiesOf(props).map(([, value, label]): [string, ReactNode] => [label, actionName(value)]),
  ];
  if (scope.forNodes && audit)
    rows.push([
      t("Policies"),
      <TextLink key="policies" to="/firewall/nodes">
        {t("Set for all nodes")}
      </TextLink>,
    ]);
  return (
    <>
      {enabled && cluster && !cluster.enable && (
        <Notice tone="warn" title={t("These rules are not in effect")}>
          {t("The firewall is disabled for the cluster.")}{" "}
          <TextLink to="/firewall">{t("Open the cluster firewall")}</TextLink>
        </Notice>
      )}
      <Panel
        title={t("Options")}
        actions={
          scope.mayEdit && (
            <Button variant="default" onClick={() => openDialog(<OptionsDialog {...props} />)}>
              {t("Edit options")}
            </Button>
          )
        }
      >
        <Properties rows={rows} />
      </Panel>
    </>
  );
}
