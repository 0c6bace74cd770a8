import { Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, useGet, useSession, waitTask } from "@/api";
import type { RecoveryGuest, RecoveryPlan } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, FormDialog, Loaded, Notice, notify, Properties } from "@/ui";

function outcome({ outcome: kind, node }: RecoveryGuest): string {
  if (kind === "ha") return t("HA recovers it");
  if (kind === "failover") return t("You can fail it over");
  return t("Waits until {{node}} joins again or is removed", { node });
}

export default function RecoverDialog() {
  const { cluster, node } = useSession();
  const form = useForm({ initialValues: { keep: false } });
  // Computing the plan queries every node, so it is slow.
  const options = { poll: 10_000, live: false, enabled: !form.submitting };
  const singleNodePlan = useGet<RecoveryPlan>("/sauh/cluster/recover", undefined, options);
  const reachable = singleNodePlan.data?.reachable?.join(",") ?? "";
  const survivors = form.values.keep ? reachable : "";
  const query = useGet<RecoveryPlan>("/sauh/cluster/recover", survivors ? { survivors } : undefined, options);
  const recover = async () => {
    await waitTask(api.post("/sauh/cluster/recover", { clustername: cluster, survivors }));
    notify(t("The cluster has quorum again. Add the other nodes again, or remove them."));
  };
  return (
    <FormDialog
      title={t("Recover cluster {{cluster}} on {{node}}?", { cluster, node })}
      submitLabel={t("Recover cluster")}
      size="lg"
      danger
      typeName={cluster}
      form={form}
      onSubmit={recover}
    >
      <Text size="sm">
        {t(
          "Node {{node}} becomes the only voter, with the configuration that it has now. Its guests keep running. This cannot be undone.",
          { node },
        )}
      </Text>
      <Notice tone="warn">
        {t(
          "Power off the lost nodes first, and recover on one node only. A lost node that still runs can damage disks.",
        )}
      </Notice>
      {reachable && (
        <Checkbox
          label={t("These nodes are still running and will join again: {{nodes}}", { nodes: reachable })}
          {...form.getInputProps("keep", { type: "checkbox" })}
        />
      )}
      <Loaded query={query}>
        {(plan) => (
          <>
            {plan.refusal && !form.submitting && <Notice tone="bad">{plan.refusal}</Notice>}
            {plan.warnings?.map((warning) => (
              <Notice key={warning} tone="warn">
                {warning}
              </Notice>
            ))}
            <Properties rows={[[t("Lost nodes"), plan.lost?.join(", ")]]} />
            {!!plan.guests?.length && (
              <DataTable
                label={t("Guests of the other nodes")}
                rows={plan.guests}
                rowKey={({ vmid }) => String(vmid)}
                empty={null}
                columns={[
                  { title: t("Guest"), render: ({ vmid, name }) => `${vmid} ${name ?? ""}` },
                  { title: t("Node"), render: (guest) => guest.node },
                  { title: t("After the recovery"), render: outcome },
                ]}
              />
            )}
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}
