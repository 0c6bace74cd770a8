import { NativeSelect, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path } from "@/api";
import { t } from "@/i18n";
import { formatDuration, formatTime, FormDialog, run } from "@/ui";

const nodePath = (node: string) => path`/sauh/ha/nodes/${node}/disarm`;

/** Arms (re-enables) HA for a node, or for the cluster. */
export function arm(node?: string): void {
  run(t("Arm HA"), node ? api.delete(nodePath(node)) : api.post("/cluster/ha/status/arm-ha"));
}

export function disarmEffect(mode: string): string {
  return mode === "ignore"
    ? t("You can start, stop and migrate guests as if they were not HA-managed.")
    : t("Guests stay as they are. Requests to start, stop or migrate them are refused.");
}

export function disarmedUntil(until: number | undefined): string {
  return until ? t("Disarmed until {{time}}", { time: formatTime(until) }) : t("Disarmed");
}

export function DisarmDialog({ node }: { node?: string }) {
  const form = useForm({ initialValues: { "resource-mode": "freeze", for: "3600" } });
  return (
    <FormDialog
      title={node ? t("Disarm HA on {{node}}?", { node }) : t("Disarm HA for the cluster?")}
      submitLabel={t("Disarm HA")}
      danger
      form={form}
      onSubmit={(values) => {
        const params = { ...values, for: values.for || undefined };
        return node ? api.put(nodePath(node), params) : api.post("/cluster/ha/status/disarm-ha", params);
      }}
    >
      <Text size="sm">
        {t("While HA is disarmed, no node is fenced and no guest is recovered. Use it for work on the network.")}
      </Text>
      <NativeSelect
        data-autofocus
        label={t("HA guests")}
        description={disarmEffect(form.values["resource-mode"])}
        data={[
          { value: "freeze", label: t("Freeze their state") },
          { value: "ignore", label: t("Manage them manually") },
        ]}
        {...form.getInputProps("resource-mode")}
      />
      <NativeSelect
        label={t("Arm again after")}
        data={[
          ...[600, 3600, 4 * 3600, 86400].map((seconds) => ({
            value: String(seconds),
            label: formatDuration(seconds),
          })),
          { value: "", label: t("Only manually") },
        ]}
        {...form.getInputProps("for")}
      />
    </FormDialog>
  );
}
