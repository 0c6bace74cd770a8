import { Checkbox, SimpleGrid, TextInput } from "@mantine/core";
import type { UseFormReturnType } from "@mantine/form";

import { splitList } from "@/api";
import type { HAResource } from "@/api/wire";
import { t } from "@/i18n";
import { NumberInput } from "@/ui";

export function resourceValues(resource?: HAResource) {
  const resetOn = splitList(resource?.values?.["reset-on"]);
  return {
    state: resource?.state ?? "",
    comment: resource?.comment ?? "",
    max_restart: (resource?.max_restart ?? 1) as number | string,
    max_relocate: (resource?.max_relocate ?? 1) as number | string,
    failback: resource?.failback ?? true,
    "auto-rebalance": resource?.auto_rebalance ?? true,
    order: (resource?.values?.order ?? "") as number | string,
    after: resource?.values?.after ?? "",
    panicked: resetOn.includes("panicked"),
    silent: resetOn.includes("silent"),
  };
}

export type ResourceValues = ReturnType<typeof resourceValues>;

export function resourceParams({ panicked, silent, ...values }: ResourceValues) {
  return { ...values, "reset-on": [panicked && "panicked", silent && "silent"].filter(Boolean).join(",") };
}

/** The settings of an HA resource, apart from its requested state. */
export function ResourceFields({ form, container }: { form: UseFormReturnType<ResourceValues>; container: boolean }) {
  const check = (name: string) => form.getInputProps(name, { type: "checkbox" });
  return (
    <>
      <SimpleGrid cols={{ base: 1, xs: 3 }}>
        <NumberInput
          label={t("Restart attempts")}
          description={t("On the same node, after a failed start.")}
          {...form.getInputProps("max_restart")}
        />
        <NumberInput
          label={t("Relocation attempts")}
          description={t("On other nodes, after the restarts.")}
          {...form.getInputProps("max_relocate")}
        />
        <NumberInput
          label={t("Start order")}
          description={t("1 to 9999, lowest first. If empty, it starts last.")}
          {...form.getInputProps("order")}
        />
      </SimpleGrid>
      <TextInput
        label={t("Start after")}
        description={t("Such as ct:102, vm:101:agent (its agent responds) or vm:101:30 (it has run for 30 s).")}
        {...form.getInputProps("after")}
      />
      <Checkbox label={t("Return to a preferred node when it is back")} {...check("failback")} />
      <Checkbox label={t("Allow automatic load balancing")} {...check("auto-rebalance")} />
      {!container && (
        <>
          <Checkbox label={t("Reset the guest after a kernel panic")} {...check("panicked")} />
          <Checkbox label={t("Reset the guest if its guest agent stops responding")} {...check("silent")} />
        </>
      )}
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
    </>
  );
}
