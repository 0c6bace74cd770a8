import { Checkbox, NativeSelect, Text, TextInput } from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";
import { useState } from "react";

import { api, get, path, taskApiPath, useCan, useGet, waitTask } from "@/api";
import type { LogLine, RealmSyncJob } from "@/api/wire";
import { t } from "@/i18n";
import {
  confirm,
  DataTable,
  formatTime,
  FormDialog,
  noValue,
  openDialog,
  Panel,
  PlainText,
  required,
  sentence,
  Status,
} from "@/ui";

import { realmPath } from "./data";

const jobPath = (id: string) => path`/cluster/jobs/realm-sync/${id}`;

type Values = Record<string, string | boolean>;

/** Omits empty values, so that the realm's defaults apply. */
const omitEmpty = (values: Values) => Object.fromEntries(Object.entries(values).filter(([, value]) => value !== ""));

function SyncFields({ form }: { form: UseFormReturnType<Values> }) {
  const removals = [
    { value: "", label: t("As the realm says; by default, keep them") },
    { value: "none", label: t("Keep them, with their API tokens") },
    { value: "acl", label: t("Remove their permissions") },
    { value: "entry", label: t("Delete them") },
  ];
  const current = String(form.values["remove-vanished"]);
  return (
    <NativeSelect
      label={t("Users and groups that have left the directory")}
      data={
        removals.some(({ value }) => value === current) ? removals : [...removals, { value: current, label: current }]
      }
      {...form.getInputProps("remove-vanished")}
    />
  );
}

export function SyncDialog({ realm }: { realm: string }) {
  const form = useForm<Values>({ initialValues: { "remove-vanished": "", "dry-run": true } });
  const [log, setLog] = useState("");
  const sync = async (values: Values) => {
    setLog("");
    const task = await waitTask(api.post(`${realmPath(realm)}/sync`, omitEmpty(values)));
    // A limit of 0 returns all lines. The first and the last are the task's heading and result.
    const lines = task ? await get<LogLine[]>(`${taskApiPath(task.upid)}/log`, { limit: 0 }) : [];
    const messages = lines.slice(1, -1).map((line) => line.t.replace(/^\S+ \S+ /, ""));
    setLog(messages.join("\n"));
  };
  return (
    <FormDialog
      title={t("Sync realm {{name}}", { name: realm })}
      size="lg"
      submitLabel={form.values["dry-run"] ? t("Preview") : t("Sync")}
      form={form}
      onSubmit={sync}
      stayOpen
    >
      <Text size="sm">
        {t("This copies the directory's users and groups. Its group ops becomes ops-{{realm}}.", { realm })}
      </Text>
      <SyncFields form={form} />
      <Checkbox label={t("Only show the changes")} {...form.getInputProps("dry-run", { type: "checkbox" })} />
      {log && <PlainText text={log} label={t("Changes")} maxHeight={280} />}
    </FormDialog>
  );
}

export function JobDialog({ realm, stored }: { realm: string; stored?: RealmSyncJob }) {
  const form = useForm<Values>({
    initialValues: {
      id: stored?.id ?? `${realm.replaceAll(".", "-")}-sync`,
      schedule: stored?.schedule ?? "hourly",
      "remove-vanished": stored?.["remove-vanished"] ?? "",
      enabled: stored?.enabled !== 0,
    },
    validate: { id: required, schedule: required },
  });
  return (
    <FormDialog
      title={t("Schedule the sync of {{name}}", { name: realm })}
      submitLabel={t("Save")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "id" : undefined)}
      onSubmit={({ id, ...values }) =>
        stored
          ? api.put(jobPath(stored.id), {
              ...omitEmpty(values),
              delete: values["remove-vanished"] ? undefined : "remove-vanished",
            })
          : api.post(jobPath(String(id)), { ...omitEmpty(values), realm })
      }
    >
      {!stored && <TextInput label={t("Name")} {...form.getInputProps("id")} />}
      <TextInput
        data-autofocus
        label={t("Schedule")}
        description={t("For example hourly, */15 or mon..fri 06:00.")}
        {...form.getInputProps("schedule")}
      />
      <SyncFields form={form} />
      <Checkbox label={t("Enabled")} {...form.getInputProps("enabled", { type: "checkbox" })} />
    </FormDialog>
  );
}

export function SyncJobs() {
  const can = useCan();
  const jobs = useGet<RealmSyncJob[]>("/cluster/jobs/realm-sync", undefined, { enabled: can("/", "Sys.Audit") }).data;
  if (!jobs?.length) return null;
  const remove = (id: string) =>
    confirm({
      title: t("Delete sync job {{name}}?", { name: id }),
      message: t("Changes in the directory are no longer copied."),
      submitLabel: t("Delete"),
      danger: true,
      onConfirm: () => api.delete(jobPath(id)),
    });
  const time = (unix?: number) => (unix ? formatTime(unix) : noValue);
  return (
    <Panel title={t("Sync jobs")} flush>
      <DataTable
        label={t("Sync jobs")}
        rows={jobs}
        rowKey={({ id }) => id}
        empty={null}
        actions={(job) => [
          {
            label: t("Edit"),
            hidden: !can("/access/realm", "Realm.AllocateUser"),
            onClick: () => openDialog(<JobDialog realm={job.realm} stored={job} />),
          },
          { label: t("Delete"), hidden: !can("/", "Sys.Modify"), danger: true, onClick: () => remove(job.id) },
        ]}
        columns={[
          { title: t("Name"), render: ({ id }) => id },
          { title: t("Realm"), render: ({ realm }) => realm, wide: true },
          { title: t("Schedule"), render: ({ schedule }) => schedule, wide: true },
          { title: t("Last run"), render: (job) => time(job["last-run"]), wide: true },
          { title: t("Next run"), render: (job) => time(job["next-run"]), wide: true },
          {
            title: t("Status"),
            render: ({ error, enabled }) =>
              error ? (
                <>
                  <Status tone="bad">{t("Failed")}</Status> {sentence(error)}
                </>
              ) : (
                <Status tone={enabled ? "good" : "neutral"}>{enabled ? t("Enabled") : t("Disabled")}</Status>
              ),
          },
        ]}
      />
    </Panel>
  );
}
