import { t } from "@/i18n";
import type { Tone } from "@/ui";

export function healthLabel(health: string): { tone: Tone; label: string } {
  if (health === "HEALTH_OK") return { tone: "good", label: t("Healthy") };
  return health === "HEALTH_WARN" ? { tone: "warn", label: t("Warning") } : { tone: "bad", label: t("Error") };
}

/** What one of Ceph's common health checks means for guests, and what to do. */
export function explainCheck(code: string): string | undefined {
  if (code.endsWith("FULL")) return t("Ceph blocks writes when an OSD is full. Add OSDs or delete data.");
  const osdDown = t("The data on a down OSD has one replica fewer. Start the OSD or its node, or replace the disk.");
  const explanations: Record<string, string> = {
    OSD_DOWN: osdDown,
    OSD_HOST_DOWN: t("All OSDs of a node are down. Check that the node is online."),
    MON_DOWN: t("Ceph works while a majority of the monitors is running. Start the missing monitor or its node."),
    MGR_DOWN: t("Guest I/O continues without a manager, but the figures on this page are out of date."),
    MON_CLOCK_SKEW: t("The clocks of the monitors differ. Check the time synchronization of the nodes."),
    OSDMAP_FLAGS: t("Flags change how Ceph reacts to failures. Clear them when the maintenance is over."),
    PG_DEGRADED: t("Some data has fewer replicas than its pool requires. Ceph restores them once enough OSDs are up."),
    PG_AVAILABILITY: t(
      "Some data cannot be read or written, and guests that use it wait. Start the OSDs that are down.",
    ),
    TOO_FEW_OSDS: t("There are fewer OSDs than replicas. Create OSDs on more nodes."),
    POOL_NO_REDUNDANCY: t("A pool has only one replica, so one failed disk destroys its data."),
    SLOW_OPS: t("Requests take unusually long. Check the disks, the network and the load of the nodes."),
  };
  return explanations[code];
}

/** Describes a state of placement groups, such as "active+undersized+degraded". */
export function pgState(state: string): { tone: Tone; label: string } {
  const has = (...parts: string[]) => parts.some((part) => state.split("+").includes(part));
  if (has("inconsistent", "recovery_unfound", "backfill_unfound")) return { tone: "bad", label: t("Damaged") };
  if (has("unknown")) return { tone: "neutral", label: t("Unknown") };
  if (has("creating", "peering", "activating")) return { tone: "info", label: t("Starting") };
  if (!has("active") || has("stale")) return { tone: "bad", label: t("Unavailable") };
  if (has("recovering", "backfilling")) return { tone: "info", label: t("Recovering") };
  if (has("degraded", "undersized")) return { tone: "warn", label: t("Degraded") };
  return has("clean") ? { tone: "good", label: t("Clean") } : { tone: "info", label: t("Rebalancing") };
}
