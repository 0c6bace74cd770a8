import type { StoreStatus } from "@/api/wire";
import { t } from "@/i18n";
import { formatUsage, Panel, Properties, sentence, Status } from "@/ui";

function describe(state: string): { label: string; remedy?: string } {
  switch (state) {
    case "ok":
      return { label: t("Healthy") };
    case "resynchronizing":
      return {
        label: t("Resynchronizing"),
        remedy: t("This ends by itself once the other nodes have quorum. Without a majority, recover the cluster."),
      };
    case "no-space":
      return { label: t("Disk full"), remedy: t("Free up space. The node then continues by itself.") };
    case "full":
      return {
        label: t("Size limit reached"),
        remedy: t("Old revisions are being discarded. If this persists, raise store_quota_mib in agent.json."),
      };
    default:
      return { label: state };
  }
}

export function Store({ store }: { store: StoreStatus }) {
  const { label, remedy } = describe(store.state);
  return (
    <Panel title={t("Configuration store")} description={t("This node's copy of the cluster configuration.")}>
      <Properties
        rows={[
          [
            t("Status"),
            <Status key="state" tone={store.state === "ok" ? "good" : "bad"}>
              {label}
            </Status>,
          ],
          [t("Size"), store.quota > 0 && formatUsage(store.size, store.quota)],
          [t("Problem"), store.problem && sentence(store.problem)],
          [t("Remedy"), remedy],
        ]}
      />
    </Panel>
  );
}
