import { Text } from "@mantine/core";

import { path, useCan } from "@/api";
import { t } from "@/i18n";
import { GuestLink, HaStatus, sentence, Status } from "@/ui";

/** Whether the user may change HA. */
export const useMayManage = () => useCan()("/", "Sys.Console");

export const vmidOf = (sid: string) => Number(sid.replace(/^\w+:/, ""));
export const resourcePath = (sid: string) => path`/cluster/ha/resources/${sid}`;

const deviceKinds: Record<string, string> = { redfish: "Redfish", ipmi: "IPMI", ceph: "Ceph" };

/** Turns the API's "redfish: n1-bmc" into "n1-bmc (Redfish)". */
export const deviceLabel = (method: string) =>
  method.replace(/^(\w+): (.+)$/, (_, type: string, name: string) => `${name} (${deviceKinds[type] ?? type})`);

export function ResourceLink({ sid }: { sid: string }) {
  return <GuestLink vmid={vmidOf(sid)} tab="ha" />;
}

/** The state of a resource. It is empty until the HA manager has evaluated the resource. */
export function ResourceState({ state }: { state: string | undefined }) {
  return state === "starting" ? <Status tone="info">{t("Starting")}</Status> : <HaStatus state={state || "queued"} />;
}

export function requestedStates(): Record<string, { label: string; effect: string }> {
  return {
    started: { label: t("Started"), effect: t("HA keeps the guest running, and recovers it if its node fails.") },
    stopped: { label: t("Stopped"), effect: t("HA keeps the guest stopped, and reassigns it if its node fails.") },
    disabled: { label: t("Disabled"), effect: t("HA keeps the guest stopped, and leaves it on a failed node.") },
    ignored: { label: t("Ignored"), effect: t("HA leaves the guest as it is, and does not recover it.") },
  };
}

/** Shows a reason reported by the server. */
export function Reason({ children }: { children: string | undefined }) {
  return (
    <Text span size="sm" c="dimmed" style={{ overflowWrap: "anywhere" }}>
      {sentence(children ?? "")}
    </Text>
  );
}
