import { Anchor, Button, Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { Link } from "wouter";

import { api, useCan, useGet } from "@/api";
import type { NodeUpdate, Update } from "@/api/wire";
import { t } from "@/i18n";
import {
  confirm,
  DataTable,
  formatTime,
  FormDialog,
  NodeLink,
  Notice,
  openDialog,
  Panel,
  sentence,
  Status,
  type Tone,
} from "@/ui";

export const updatePath = "/sauh/cluster/update";

export function useUpdate() {
  return useGet<Update>(updatePath, undefined, { poll: 2000, enabled: useCan()("/", "Sys.Audit") }).data;
}

export function useMayUpdate(): boolean {
  const can = useCan();
  return can("/", "Sys.Modify") && can("/", "Sys.PowerMgmt") && can("/", "Sys.Console") && can("/vms", "VM.Migrate");
}

export const isUnfinished = (update?: Update) => update?.state === "running" || update?.state === "failed";

function Step({ node, state }: { node: NodeUpdate; state: string }) {
  const names: Record<string, string> = {
    pending: t("Pending"),
    download: t("Download packages"),
    drain: t("Drain"),
    upgrade: t("Install packages"),
    reboot: t("Reboot"),
    verify: t("Check the cluster"),
    return: t("Bring guests back"),
    done: node.drained ? t("Done") : t("Up to date"),
  };
  const byStep: Record<string, Tone> = { pending: "neutral", done: "good" };
  const byState: Record<string, Tone> = { running: "info", failed: "bad" };
  return <Status tone={byStep[node.step] ?? byState[state] ?? "warn"}>{names[node.step] ?? node.step}</Status>;
}

function ResumeDialog() {
  const form = useForm({ initialValues: { shutdown: false } });
  return (
    <FormDialog
      title={t("Resume the update")}
      submitLabel={t("Resume")}
      form={form}
      onSubmit={(values) => api.post(`${updatePath}/resume`, values)}
    >
      <Text size="sm">{t("The step that has failed is repeated.")}</Text>
      <Checkbox
        label={t("Let a reboot shut down the guests that cannot migrate, and start them afterwards")}
        {...form.getInputProps("shutdown", { type: "checkbox" })}
      />
    </FormDialog>
  );
}

/** The running or latest update. */
export function UpdateProgress() {
  const update = useUpdate();
  const mayUpdate = useMayUpdate();
  if (!update?.state) return null;
  const { state, error, started = 0, user = "" } = update;
  const titles: Record<string, string> = {
    running: update.canceling ? t("The update ends after the current node") : t("Update in progress"),
    failed: t("The update has stopped"),
    canceled: t("The last update was canceled"),
  };
  const cancel = () =>
    confirm({
      title: t("End the update?"),
      message: t("No further node is updated. A node that is not done stays in maintenance mode."),
      submitLabel: t("End update"),
      onConfirm: () => api.delete(updatePath),
    });
  const actions = mayUpdate && isUnfinished(update) && (
    <>
      <Button variant="default" onClick={cancel}>
        {t("End update")}
      </Button>
      {state === "failed" && <Button onClick={() => openDialog(<ResumeDialog />)}>{t("Resume")}</Button>}
    </>
  );
  return (
    <>
      {state === "failed" && error && <Notice tone="bad">{sentence(error)}</Notice>}
      <Panel
        title={titles[state] ?? t("Last update")}
        description={t("Started {{time}} by {{user}}.", { time: formatTime(started), user })}
        actions={actions}
        flush
      >
        <DataTable
          label={t("Update")}
          rows={update.nodes ?? []}
          rowKey={({ node }) => node}
          empty={null}
          columns={[
            { title: t("Node"), render: ({ node }) => <NodeLink node={node} /> },
            { title: t("Step"), render: (node) => <Step node={node} state={state} /> },
            {
              title: t("Details"),
              render: ({ waiting, rebooted }) =>
                waiting ? t("Waiting: {{reason}}", { reason: waiting }) : rebooted && t("Rebooted"),
            },
            {
              title: t("Log"),
              render: ({ upid }) =>
                upid && (
                  <Anchor component={Link} href={`/tasks/${encodeURIComponent(upid)}`} size="sm">
                    {t("Task")}
                  </Anchor>
                ),
              wide: true,
            },
          ]}
        />
      </Panel>
    </>
  );
}
