import { Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconPlayerPlay, IconPlayerStop, IconRefresh } from "@tabler/icons-react";
import { useQuery } from "@tanstack/react-query";

import { api, get, path } from "@/api";
import { t } from "@/i18n";
import { type Action, errorText, FormDialog, Notice, openDialog, sentence, Status } from "@/ui";

import { cephPath, change, type Daemon, daemonName, runChange } from "./state";

/** The status of a daemon that is not running; undefined for one that is, or whose node does not respond. */
export function inactiveStatus(daemon: Daemon | undefined) {
  if (daemon?.state === "stopped") return <Status tone="neutral">{t("Stopped")}</Status>;
  return daemon?.state === "failed" ? <Status tone="bad">{t("Failed")}</Status> : undefined;
}

/** Start, restart and stop, as far as they apply to the daemon's state. */
export function serviceActions(daemon: Daemon): Action[] {
  const service = daemonName(daemon);
  const start = () =>
    runChange(t("Start {{name}}", { name: service }), api.post(`${cephPath(daemon.node)}/start`, { service }));
  const ask = (action: "stop" | "restart") => () => openDialog(<StopDialog daemon={daemon} action={action} />);
  return [
    { label: t("Start"), icon: IconPlayerPlay, onClick: start, hidden: daemon.state === "running" },
    { label: t("Restart"), icon: IconRefresh, onClick: ask("restart"), hidden: daemon.state !== "running" },
    { label: t("Stop"), icon: IconPlayerStop, onClick: ask("stop"), hidden: daemon.state === "stopped" },
  ];
}

interface Verdict {
  state: "checking" | "safe" | "unsafe" | "unknown";
  reason?: string;
}

/** Asks Ceph whether a daemon can be stopped or destroyed. Guest I/O does not depend on managers. */
function useVerdict({ node, kind, id, state }: Daemon, action: "stop" | "destroy"): Verdict {
  const enabled = kind !== "mgr" && (action === "destroy" || state === "running");
  const { data, error } = useQuery({
    queryKey: [`${cephPath(node)}/cmd-safety`, kind, id, action],
    queryFn: () => get<{ safe: 0 | 1; status?: string }>(`${cephPath(node)}/cmd-safety`, { service: kind, id, action }),
    refetchInterval: (query) => (query.state.data ? 5000 : false),
    gcTime: 0, // a cached verdict from an earlier dialog may be stale
    enabled,
  });
  if (!enabled) return { state: "safe" };
  if (error) return { state: "unknown", reason: errorText(error) };
  if (!data) return { state: "checking" };
  return data.safe ? { state: "safe" } : { state: "unsafe", reason: sentence(data.status ?? "") };
}

const isRisky = ({ state }: Verdict) => state === "unsafe" || state === "unknown";

function VerdictNotice({ verdict, safe, unsafe }: { verdict: Verdict; safe: string; unsafe: string }) {
  if (verdict.state === "checking") return <Notice tone="neutral">{t("Asking Ceph whether this is safe…")}</Notice>;
  if (verdict.state === "safe") return <Notice tone="good">{safe}</Notice>;
  return (
    <Notice tone="warn" title={verdict.state === "unsafe" ? unsafe : t("Ceph cannot confirm that this is safe")}>
      {verdict.reason}
    </Notice>
  );
}

function StopDialog({ daemon, action }: { daemon: Daemon; action: "stop" | "restart" }) {
  const name = daemonName(daemon);
  const form = useForm({ initialValues: { force: false } });
  const verdict = useVerdict(daemon, "stop");
  const risky = isRisky(verdict);
  const stop = action === "stop";
  const names = { name, node: daemon.node };
  const submit = () =>
    change(
      stop ? t("Stop {{name}}", { name }) : t("Restart {{name}}", { name }),
      api.post(`${cephPath(daemon.node)}/${action}`, { service: name, force: (stop && risky) || undefined }),
    );
  return (
    <FormDialog
      title={stop ? t("Stop {{name}} on {{node}}?", names) : t("Restart {{name}} on {{node}}?", names)}
      submitLabel={stop ? t("Stop") : t("Restart")}
      form={form}
      danger={risky}
      disabled={verdict.state === "checking" || (risky && !form.values.force)}
      onSubmit={submit}
    >
      {stop && <Text size="sm">{t("It stays stopped, even after a reboot, until you start it.")}</Text>}
      <VerdictNotice
        verdict={verdict}
        safe={t("All data stays available to guests.")}
        unsafe={t("This would block guest I/O")}
      />
      {risky && <Checkbox label={t("Continue anyway")} {...form.getInputProps("force", { type: "checkbox" })} />}
    </FormDialog>
  );
}

/** Destroys a monitor or a manager. The server refuses to destroy a monitor that the quorum needs. */
export function DestroyDaemonDialog({ daemon }: { daemon: Daemon }) {
  const name = daemonName(daemon);
  const form = useForm({ initialValues: {} });
  const verdict = useVerdict(daemon, "destroy");
  const address = cephPath(daemon.node) + path`/${daemon.kind}/${daemon.id}`;
  return (
    <FormDialog
      title={t("Destroy {{name}} on {{node}}?", { name, node: daemon.node })}
      submitLabel={t("Destroy")}
      form={form}
      danger
      disabled={verdict.state !== "safe"}
      onSubmit={() => change(t("Destroy {{name}}", { name }), api.delete(address))}
    >
      <Text size="sm">{t("The daemon and its local data are removed. You can create it again later.")}</Text>
      <VerdictNotice
        verdict={verdict}
        safe={t("All data stays available to guests.")}
        unsafe={t("The other monitors would have no quorum")}
      />
    </FormDialog>
  );
}

export function DestroyOsdDialog({ daemon }: { daemon: Daemon }) {
  const name = daemonName(daemon);
  const form = useForm({ initialValues: { cleanup: true, force: false } });
  const verdict = useVerdict(daemon, "destroy");
  const risky = isRisky(verdict);
  const address = cephPath(daemon.node) + path`/osd/${daemon.id}`;
  return (
    <FormDialog
      title={t("Destroy {{name}} on {{node}}?", { name, node: daemon.node })}
      submitLabel={t("Destroy")}
      form={form}
      danger
      disabled={verdict.state === "checking" || (risky && !form.values.force)}
      typeName={name}
      onSubmit={({ cleanup }) =>
        change(t("Destroy {{name}}", { name }), api.delete(address, { cleanup, force: risky }))
      }
    >
      <Text size="sm">
        {t("The OSD is removed from Ceph, and the replicas on {{disk}} are lost.", { disk: daemon.device ?? name })}
      </Text>
      <VerdictNotice
        verdict={verdict}
        safe={t("Other OSDs hold all replicas, so no data is at risk.")}
        unsafe={t("Ceph still needs this OSD. Mark it out and wait until its data has moved.")}
      />
      <Checkbox
        label={t("Wipe the disk, so that it can be reused")}
        {...form.getInputProps("cleanup", { type: "checkbox" })}
      />
      {risky && (
        <Checkbox
          label={t("Destroy it anyway, even if data is lost")}
          {...form.getInputProps("force", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}
