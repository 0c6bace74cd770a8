import { Button, Group, Stack, Text } from "@mantine/core";
import { type ReactNode, useEffect, useRef, useState } from "react";

import { type Params, path, useCan, useGet } from "@/api";
import type { HAStatus } from "@/api/wire";
import { t } from "@/i18n";
import { GuestLink, HaStatus, sentence, Status } from "@/ui";

export const useHaStatus = (enabled = true) => useGet<HAStatus>("/sauh/ha/status", undefined, { enabled });

/** Whether the user may change HA. */
export const useMayManage = () => useCan()("/", "Sys.Console");

export const vmidOf = (sid: string) => Number(sid.replace(/^\w+:/, ""));
export const resourcePath = (sid: string) => path`/cluster/ha/resources/${sid}`;
export const splitList = (list: string | undefined) => list?.split(/[,;\s]+/).filter(Boolean) ?? [];

const deviceKinds: Record<string, string> = { redfish: "Redfish", ipmi: "IPMI", ceph: "Ceph" };

/** Turns the API's "redfish: n1-bmc" into "n1-bmc (Redfish)". */
export const deviceLabel = (method: string) =>
  method.replace(/^(\w+): (.+)$/, (_, type: string, name: string) => `${name} (${deviceKinds[type] ?? type})`);

export function ResourceLink({ sid }: { sid: string }) {
  return <GuestLink vmid={vmidOf(sid)} tab="ha" />;
}

/** The state of a resource. It is empty until the manager has evaluated the resource. */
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

/** A reason that the server gives. */
export function Reason({ children }: { children: string | undefined }) {
  return (
    <Text span size="sm" c="dimmed" style={{ overflowWrap: "anywhere" }}>
      {sentence(children ?? "")}
    </Text>
  );
}

/** The parameters of a write. Empty values are left out, and deleted if the object has them. */
export function changes(values: Record<string, string | number | boolean>, before: object = {}): Params {
  const entries = Object.entries(values);
  const deleted = entries.filter(([key, value]) => value === "" && key in before).map(([key]) => key);
  return { ...Object.fromEntries(entries.filter(([, value]) => value !== "")), delete: deleted.join(",") || undefined };
}

const pageSize = 100;

/** Renders a long list a page at a time. */
export function Paged<T>({ rows, children }: { rows: T[]; children: (rows: T[]) => ReactNode }) {
  const [limit, setLimit] = useState(pageSize);
  return (
    <>
      {children(rows.slice(0, limit))}
      {rows.length > limit && (
        <Group justify="center" p="sm">
          <Button variant="default" onClick={() => setLimit(limit + pageSize)}>
            {t("Show more")}
          </Button>
        </Group>
      )}
    </>
  );
}

/** Shows the less common fields of a form on request. */
export function Advanced({ children }: { children: ReactNode }) {
  const [open, setOpen] = useState(false);
  const fields = useRef<HTMLDivElement>(null);
  // The button disappears, and the keyboard focus must not go with it.
  useEffect(() => {
    if (open) fields.current?.querySelector("input")?.focus();
  }, [open]);
  if (open) return <Stack ref={fields}>{children}</Stack>;
  return (
    <div>
      <Button variant="default" onClick={() => setOpen(true)}>
        {t("Advanced settings")}
      </Button>
    </div>
  );
}
