import { Stack, Text } from "@mantine/core";
import {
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
  type Tone,
  useNow,
} from "@/ui";

import { useMayReplicate } from "./eligibility";
import { LogDialog, RemoveDialog } from "./JobDialogs";
import { hasReplica, type Job, jobPath, sourcePath } from "./jobs";
import { EditJobDialog } from "./ReplicationJobDialog";
import { defaultSchedule, describeSchedule } from "./schedule";

function jobState(job: Job, sourceOnline: boolean): [tone: Tone, label: string, detail?: string] {
  if (job.remove_job) return ["warn", t("Removing"), job.error];
  if (job.disable) return ["neutral", t("Disabled")];
  if (job.source && !sourceOnline) return ["bad", t("Source offline")];
  if (job.pid) return ["info", t("Syncing"), job.error];
  if (job.rests) return ["warn", t("Paused"), job.rests];
  if (job.error) return ["bad", t("Failed"), job.error];
  return job.last_sync ? ["good", t("Synced")] : ["info", t("Queued")];
}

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
  const lag = Math.max(Math.round(now - job.last_sync), 0);
  const limit = job["max-loss"];
  return (
    <Cell below={limit ? t("Limit {{time}}", { time: formatDuration(limit) }) : limit === 0 && t("Manual failover")}>
      {limit && lag > limit ? <Status tone="bad">{formatDuration(lag)}</Status> : formatDuration(lag)}
    </Cell>
  );
}

/** obstacle says why there can be no job. */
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
        hidden: fixed,
        disabled: Boolean(job.rests || job.pid) || !reachable(job),
        onClick: () => run(`${t("Sync now")}: ${job.id}`, api.post(`${sourcePath(job)}/schedule_now`)),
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
          <Cell below={detail && sentence(detail)}>
            <Status tone={tone}>{label}</Status>
          </Cell>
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
      render: ({ schedule = defaultSchedule, rate }) => (
        <Cell below={!!rate && t("Up to {{rate}}", { rate: formatLimit(rate, "MB") })}>
          {describeSchedule(schedule) ?? <code>{schedule}</code>}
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
