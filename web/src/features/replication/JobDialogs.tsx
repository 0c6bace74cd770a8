import { Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, useGet } from "@/api";
import type { LogLine } from "@/api/wire";
import { t } from "@/i18n";
import { CloseAction, Dialog, Empty, FormDialog, Loaded, PlainText } from "@/ui";

import { isSynchronous, type Job, jobPath, sourcePath } from "./jobs";

export function LogDialog({ job }: { job: Job }) {
  const query = useGet<LogLine[]>(`${sourcePath(job)}/log`, undefined, { poll: 2000 });
  const title = isSynchronous(job)
    ? t("Log of job {{id}}", { id: job.id })
    : t("Last sync of job {{id}}", { id: job.id });
  return (
    <Dialog title={title} size="xl">
      <Loaded query={query}>
        {(lines) =>
          lines.length > 0 ? (
            <PlainText label={t("Log")} text={lines.map((line) => line.t).join("\n")} follow />
          ) : (
            <Empty title={t("No log")}>{t("The job has not run on this node since its agent started.")}</Empty>
          )
        }
      </Loaded>
      <CloseAction />
    </Dialog>
  );
}

export function RemoveDialog({ job }: { job: Job }) {
  const form = useForm({ initialValues: { keep: false } });
  // A job that is already being removed is waiting for a node, so the only option left is a forced removal.
  const force = Boolean(job.remove_job) || !job.source;
  const names = { id: job.id, vmid: job.guest, node: job.target };
  return (
    <FormDialog
      title={t("Remove replication job {{id}}?", names)}
      submitLabel={t("Remove")}
      danger
      form={form}
      onSubmit={(values) => api.delete(jobPath(job.id), force ? { force } : values)}
    >
      <Text size="sm">
        {force
          ? t("The job is removed at once, without cleanup. Its snapshots and its replicas on {{node}} remain.", names)
          : job.needless
            ? t("The outdated replicas of guest {{vmid}} on {{node}} are deleted. Its disks are not affected.", names)
            : t("Guest {{vmid}} can no longer fail over to {{node}}, and its replicas there are deleted.", names)}
      </Text>
      {!force && (
        <Checkbox
          label={t("Keep the replicas on {{node}}", names)}
          {...form.getInputProps("keep", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}
