import { Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useQuery } from "@tanstack/react-query";

import { api, type ApiError, get, path, useResources, waitTask } from "@/api";
import type { GuestPlan, NodePlan, UpdatePlan } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, ErrorNotice, FormDialog, Notice, sentence, Status } from "@/ui";

import { updatePath } from "./UpdateProgress";

/** The nodes have 90 seconds to respond. */
const planTimeoutMs = 100_000;

const isNeeded = (node: NodePlan, rebootOnly: boolean) =>
  rebootOnly || !!node.packages?.length || !!node.reboot || !!node.stale_guests;

function rebootOf(node: NodePlan, rebootOnly: boolean): string {
  if (rebootOnly) return t("Yes");
  if (node.reboot) return sentence(node.reboot);
  return node.packages?.length ? t("If the new packages need it") : t("No");
}

function Action({ guest }: { guest: GuestPlan }) {
  if (guest.action === "shutdown") return <Status tone="warn">{t("Cannot migrate")}</Status>;
  return guest.action === "restart" ? t("Restarts twice") : t("Migrates away and back");
}

/** Refreshes the package lists of the nodes, and then requests the plan. */
function usePlan(rebootOnly: boolean) {
  const online = useResources().nodes.filter(({ status }) => status === "online");
  return useQuery<UpdatePlan, ApiError>({
    queryKey: ["update plan", rebootOnly],
    queryFn: async () => {
      if (!rebootOnly) await Promise.all(online.map(({ node }) => waitTask(api.post(path`/nodes/${node}/apt/update`))));
      // With shutdown set, the plan lists only the blockers that the checkbox cannot resolve.
      return get<UpdatePlan>(`${updatePath}/plan`, { "reboot-only": rebootOnly, shutdown: true }, planTimeoutMs);
    },
    gcTime: 0,
    refetchOnWindowFocus: false,
    refetchOnReconnect: false,
  });
}

export default function UpdateDialog() {
  const form = useForm({ initialValues: { "reboot-only": false, shutdown: false } });
  const rebootOnly = form.values["reboot-only"];
  const { data: plan, error } = usePlan(rebootOnly);
  const needed = plan?.nodes?.filter((node) => isNeeded(node, rebootOnly)) ?? [];
  const guests = needed.flatMap(({ node, guests: own }) => (own ?? []).map((guest) => ({ ...guest, node })));
  const staying = guests.some(({ action }) => action === "shutdown");
  const blockers = plan?.blockers ?? [];
  return (
    <FormDialog
      title={t("Update cluster")}
      size="xl"
      submitLabel={t("Start update")}
      form={form}
      disabled={needed.length === 0 || blockers.length > 0 || (staying && !form.values.shutdown)}
      onSubmit={(values) => api.post(updatePath, values)}
    >
      <Text size="sm">
        {t(
          "One node at a time is drained, upgraded, and rebooted if necessary. The update stops at the first failure.",
        )}
      </Text>
      <Checkbox
        data-autofocus
        label={t("Only reboot the nodes, and install nothing")}
        {...form.getInputProps("reboot-only", { type: "checkbox" })}
      />
      {error && <ErrorNotice error={error} />}
      {!plan && !error && <Notice>{t("Asking the nodes for their updates…")}</Notice>}
      {blockers.map((text) => (
        <Notice key={text} tone="bad">
          {sentence(text)}
        </Notice>
      ))}
      {plan && needed.length === 0 && blockers.length === 0 && <Notice>{t("All nodes are up to date.")}</Notice>}
      {needed.length > 0 && (
        <DataTable
          label={t("Nodes")}
          rows={needed}
          rowKey={({ node }) => node}
          empty={null}
          columns={[
            { title: t("Node"), render: ({ node }) => node },
            {
              title: t("Packages"),
              render: ({ packages }) => <span title={packages?.join(", ")}>{packages?.length ?? 0}</span>,
            },
            { title: t("Reboot"), render: (node) => rebootOf(node, rebootOnly) },
          ]}
        />
      )}
      {guests.length > 0 && (
        <DataTable
          label={t("Guests")}
          rows={guests}
          rowKey={({ vmid }) => String(vmid)}
          empty={null}
          columns={[
            { title: t("Guest"), render: ({ vmid, name }) => (name ? `${name} (${vmid})` : vmid) },
            { title: t("Node"), render: ({ node }) => node },
            { title: t("Action"), render: (guest) => <Action guest={guest} /> },
            { title: t("Reason"), render: ({ reason }) => reason && sentence(reason), wide: true },
          ]}
        />
      )}
      {staying && (
        <Checkbox
          label={t("Let a reboot shut down the guests that cannot migrate, and start them afterwards")}
          {...form.getInputProps("shutdown", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}
