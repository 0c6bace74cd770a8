import { Button, Stack, Text } from "@mantine/core";
import {
  IconChecks,
  IconCopy,
  IconFileText,
  IconPencil,
  IconPlayerPause,
  IconPlayerPlay,
  IconRefresh,
  IconTrash,
} from "@tabler/icons-react";
import type { ReactNode } from "react";

import { api, useOnlineNodes } from "@/api";
import { t } from "@/i18n";
import {
  type Action,
  type Column,
  DataTable,
  Empty,
  formatBytes,
  formatDuration,
  formatLimit,
  formatTime,
  GuestLink,
  NodeLink,
  noValue,
  openDialog,
  RelativeTime,
  run,
  sentence,
  Status,
  useNow,
} from "@/ui";

import { useMayReplicate } from "./eligibility";
import { LogDialog, RemoveDialog } from "./JobDialogs";
import { hasReplica, isSynchronous, type Job, jobPath, sourcePath } from "./jobs";
import { EditJobDialog } from "./ReplicationJobDialog";
import { defaultSchedule, describeSchedule } from "./schedule";
import { jobState } from "./status";

function Cell({ below, children }: { below?: ReactNode; children: ReactNode }) {
  return (
    <Stack gap={2} align="flex-start">
      <span>{children}</span>
      {below && (
        <Text size="xs" c="dimmed" maw={260} style={{ overflowWrap: "anywhere" }}>
          {below}
        </Text>
      )}
    </Stack>
  );
}

/** The writes that a failover would lose now. */
function Lag({ job }: { job: Job }) {
  const now = useNow();
  if (!hasReplica(job)) return t("No replica");
  if (job.status === "in-sync") return t("None");
  const lag = Math.max(Math.round(now - job.last_sync), 0);
  if (isSynchronous(job)) return <Cell below={t("One copy, no automatic failover")}>{formatDuration(lag)}</Cell>;
  // Without a schedule or a limit, the job allows no data loss.
  const limit = job["max-loss"] ?? (job.schedule ? undefined : 0);
  return (
    <Cell below={limit ? t("Limit {{time}}", { time: formatDuration(limit) }) : limit === 0 && t("Manual failover")}>
      {limit && lag > limit ? <Status tone="bad">{formatDuration(lag)}</Status> : formatDuration(lag)}
    </Cell>
  );
}

function Schedule({ job }: { job: Job }) {
  if (isSynchronous(job)) return job.strict ? t("Synchronous, strict") : t("Synchronous");
  const { schedule = defaultSchedule } = job;
  return describeSchedule(schedule) ?? <code>{schedule}</code>;
}

/** `obstacle` is the reason why no job can be added. */
export function JobTable({ jobs, showGuest, obstacle }: { jobs: Job[]; showGuest?: boolean; obstacle?: string }) {
  const mayEdit = useMayReplicate();
  const online = useOnlineNodes();
  const reachable = (job: Job) => online.includes(job.source ?? "");

  const actions = (job: Job): Action[] => {
    const fixed = !mayEdit || Boolean(job.remove_job);
    const toggle = job.disable ? t("Enable") : t("Disable");
    return [
      {
        label: t("Sync now"),
        icon: IconRefresh,
        hidden: fixed || isSynchronous(job),
        disabled: Boolean(job.rests || job.pid) || !reachable(job),
        onClick: () => run(`${t("Sync now")}: ${job.id}`, api.post(`${sourcePath(job)}/schedule_now`)),
      },
      {
        label: t("Verify"),
        icon: IconChecks,
        hidden: fixed || !isSynchronous(job),
        disabled: job.status !== "in-sync" || Boolean(job.rests) || !reachable(job),
        onClick: () => run(`${t("Verify")}: ${job.id}`, api.post(`/sauh${sourcePath(job)}/verify`)),
      },
      {
        label: t("View log"),
        icon: IconFileText,
        disabled: !reachable(job),
        onClick: () => openDialog(<LogDialog job={job} />),
      },
      { label: t("Edit"), icon: IconPencil, hidden: fixed, onClick: () => openDialog(<EditJobDialog job={job} />) },
      {
        label: toggle,
        icon: job.disable ? IconPlayerPlay : IconPlayerPause,
        hidden: fixed,
        onClick: () => run(`${toggle}: ${job.id}`, api.put(jobPath(job.id), { disable: !job.disable })),
      },
      {
        label: job.remove_job ? t("Force removal") : t("Remove"),
        icon: IconTrash,
        danger: true,
        hidden: !mayEdit,
        onClick: () => openDialog(<RemoveDialog job={job} />),
      },
    ];
  };

  const columns: Column<Job>[] = [
    {
      title: showGuest ? t("Guest") : t("Job"),
      sort: (job) => job.id,
      wide: !showGuest,
      render: (job) => (
        <Cell below={job.comment}>{showGuest ? <GuestLink vmid={job.guest} tab="replication" /> : job.id}</Cell>
      ),
    },
    { title: t("Source"), wide: true, render: ({ source }) => (source ? <NodeLink node={source} /> : noValue) },
    { title: t("Target"), sort: (job) => job.target, render: (job) => <NodeLink node={job.target} /> },
    {
      title: t("Status"),
      sort: (job) => jobState(job, reachable(job))[1],
      render: (job) => {
        const [tone, label, detail] = jobState(job, reachable(job));
        return (
          <>
            <Cell below={detail && sentence(detail)}>
              <Status tone={tone}>{label}</Status>
            </Cell>
            {job.needless && mayEdit && !job.remove_job && (
              <Button variant="default" h={26} mt={6} onClick={() => openDialog(<RemoveDialog job={job} />)}>
                {t("Remove job")}
              </Button>
            )}
          </>
        );
      },
    },
    { title: t("Lag"), sort: (job) => -job.last_sync, render: (job) => <Lag job={job} /> },
    {
      title: t("Last sync"),
      wide: true,
      render: (job) => (
        <Cell
          below={
            job.last_sync > 0 &&
            !isSynchronous(job) &&
            t("{{size}} in {{duration}}", { size: formatBytes(job.bytes), duration: formatDuration(job.duration) })
          }
        >
          {formatTime(job.last_sync)}
        </Cell>
      ),
    },
    {
      title: t("Schedule"),
      wide: true,
      render: (job) => (
        <Cell below={!!job.rate && t("Up to {{rate}}", { rate: formatLimit(job.rate, "MB") })}>
          <Schedule job={job} />
        </Cell>
      ),
    },
    {
      title: t("Next sync"),
      wide: true,
      render: (job) => <RelativeTime time={reachable(job) && !job.pid ? job.next_sync : undefined} />,
    },
  ];
  const empty = (
    <Empty icon={IconCopy} title={t("No replication jobs")}>
      {obstacle ?? t("A job copies a guest's local disks to another node, where it can restart if its node fails.")}
    </Empty>
  );
  return (
    <DataTable label={t("Replication jobs")} rows={jobs} rowKey={({ id }) => id} {...{ columns, actions, empty }} />
  );
}
