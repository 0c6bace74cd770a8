import { Stack, Text } from "@mantine/core";
import {
  IconArchive,
  IconCalendarTime,
  IconDatabase,
  IconPencil,
  IconPlayerPause,
  IconPlayerPlay,
  IconTrash,
} from "@tabler/icons-react";
import type { ReactNode } from "react";

import { api, type Can, path, useCan } from "@/api";
import { describeSchedule } from "@/features/replication/schedule";
import { storageAcl } from "@/features/storage/storages";
import { t } from "@/i18n";
import {
  type Action,
  type Column,
  confirm,
  DataTable,
  Empty,
  followTask,
  formatLimit,
  href,
  notify,
  notifyError,
  noValue,
  openDialog,
  RelativeTime,
  run,
  sentence,
  Status,
  TextLink,
  type Tone,
} from "@/ui";

import { IncludedDisks } from "./IncludedDisks";
import JobDialog from "./JobDialog";
import { describeSelection, isEnabled, type Job, jobPath } from "./jobs";
import { describeRetention } from "./retention";

function jobState(job: Job): [tone: Tone, label: string, detail?: string] {
  const status = job["last-status"];
  if (status === "running") return ["info", t("In progress")];
  if (!isEnabled(job)) return ["neutral", t("Disabled")];
  if (job.problem) return ["bad", t("Cannot run"), job.problem];
  if (!status) return ["neutral", t("Not run yet")];
  return status === "OK" ? ["good", t("Succeeded")] : ["bad", t("Failed"), status];
}

function Cell({ below, children }: { below?: string | false; children: ReactNode }) {
  return (
    <Stack gap={2} align="flex-start" style={{ overflowWrap: "anywhere" }}>
      <span>{children}</span>
      {below && (
        <Text size="xs" c="dimmed" maw={260} lineClamp={3} title={below}>
          {below}
        </Text>
      )}
    </Stack>
  );
}

/** Running a job starts one task on each node that has some of the job's guests. */
async function runNow({ id }: Job): Promise<void> {
  const started = await api.post<{ node: string; upid?: string; error?: string }[]>(path`/sauh/backup/${id}/run`);
  if (started.length === 0) notify(t("Job {{id}} selects no guest", { id }));
  for (const { node, upid, error } of started) {
    const title = t("Backup job {{id}} on {{node}}", { id, node });
    if (error) notifyError(title, sentence(error));
    else await followTask(title, Promise.resolve(upid));
  }
}

function actionsOf(job: Job, can: Can): Action[] {
  const { id } = job;
  const hidden = !can("/", "Sys.Modify");
  const toggle = isEnabled(job) ? t("Disable") : t("Enable");
  return [
    {
      label: t("Run now"),
      icon: IconArchive,
      hidden: hidden || !can(storageAcl(job.storage ?? "local"), "Datastore.Allocate"),
      disabled: job["last-status"] === "running",
      onClick: () =>
        confirm({
          title: t("Run backup job {{id}} now?", { id }),
          message:
            job.mode === "stop"
              ? t("The job shuts its running guests down, backs them up, and prunes their older backups.")
              : t("The job backs up its guests, and prunes their older backups."),
          submitLabel: t("Run now"),
          onConfirm: () => runNow(job),
        }),
    },
    { label: t("Show included disks"), icon: IconDatabase, onClick: () => openDialog(<IncludedDisks job={job} />) },
    { label: t("Edit"), icon: IconPencil, hidden, onClick: () => openDialog(<JobDialog job={job} />) },
    {
      label: toggle,
      icon: isEnabled(job) ? IconPlayerPause : IconPlayerPlay,
      hidden,
      onClick: () => run(`${toggle}: ${id}`, api.put(jobPath(id), { enabled: !isEnabled(job) })),
    },
    {
      label: t("Delete"),
      icon: IconTrash,
      danger: true,
      hidden,
      onClick: () =>
        confirm({
          title: t("Delete backup job {{id}}?", { id }),
          message: t("The backups that it has created stay on their storage."),
          submitLabel: t("Delete"),
          danger: true,
          onConfirm: () => api.delete(jobPath(id)),
        }),
    },
  ];
}

export function JobTable({ jobs }: { jobs: Job[] }) {
  const can = useCan();
  const columns: Column<Job>[] = [
    { title: t("Job"), sort: ({ id }) => id, render: ({ id, comment }) => <Cell below={comment}>{id}</Cell> },
    {
      title: t("Guests"),
      wide: true,
      render: (job) => <Cell below={job.node && t("On {{node}}", { node: job.node })}>{describeSelection(job)}</Cell>,
    },
    {
      title: t("Storage"),
      wide: true,
      render: ({ storage, dumpdir, "prune-backups": retention }) => (
        <Cell below={retention !== undefined && describeRetention(retention)}>
          {storage ? (
            <TextLink to={href.storage(storage, undefined, "backups")}>{storage}</TextLink>
          ) : (
            (dumpdir ?? "local")
          )}
        </Cell>
      ),
    },
    {
      title: t("Schedule"),
      wide: true,
      render: ({ schedule, bwlimit }) => (
        <Cell below={Boolean(bwlimit) && t("Up to {{rate}}", { rate: formatLimit(bwlimit ?? 0, "KiB") })}>
          {schedule ? (describeSchedule(schedule) ?? <code>{schedule}</code>) : noValue}
        </Cell>
      ),
    },
    {
      title: t("Status"),
      sort: (job) => jobState(job)[1],
      render: (job) => {
        const [tone, label, detail] = jobState(job);
        return (
          <Cell below={detail && sentence(detail)}>
            <Status tone={tone}>{label}</Status>
          </Cell>
        );
      },
    },
    {
      title: t("Last run"),
      wide: true,
      sort: (job) => job["last-run"] ?? 0,
      render: (job) => <RelativeTime time={job["last-run"]} />,
    },
    {
      title: t("Next run"),
      sort: (job) => job["next-run"] ?? 0,
      render: (job) => <RelativeTime time={isEnabled(job) ? job["next-run"] : undefined} />,
    },
  ];
  const empty = (
    <Empty icon={IconCalendarTime} title={t("No backup jobs")}>
      {t("A job backs up guests on a schedule, and prunes their old backups.")}
    </Empty>
  );
  return (
    <DataTable
      label={t("Backup jobs")}
      rows={jobs}
      rowKey={({ id }) => id}
      actions={(job) => actionsOf(job, can)}
      {...{ columns, empty }}
    />
  );
}
