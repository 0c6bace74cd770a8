import { Text } from "@mantine/core";

import { type Task, taskPath, useGet } from "@/api";
import { t } from "@/i18n";

import { formatBytes, formatDuration, formatRate, formatUsage } from "./format";
import { Meter } from "./status";

function phaseName(phase: string): string {
  const names: Record<string, () => string> = {
    copy: () => t("Copying"),
    disks: () => t("Copying disks"),
    precopy: () => t("Copying memory"),
    postcopy: () => t("Copying memory"),
    allocate: () => t("Allocating space"),
    snapshot: () => t("Taking the snapshot"),
    rollback: () => t("Rolling back"),
    "save-memory": () => t("Saving memory"),
    delete: () => t("Deleting data"),
    replicate: () => t("Replicating"),
    "apply-log": () => t("Updating the replica"),
    "load-index": () => t("Loading the index"),
    backup: () => t("Backing up"),
    restore: () => t("Restoring"),
    verify: () => t("Verifying"),
    "boot-test": () => t("Testing the boot"),
    maintenance: () => t("Freeing space"),
    download: () => t("Downloading"),
    start: () => t("Starting"),
    "wait-ssh": () => t("Waiting for SSH"),
  };
  return names[phase]?.() ?? t("In progress");
}

/** The phase, bytes, rate and time left of a running task, with a bar if the total is known. */
export function TaskProgress({ task }: { task: Task | undefined }) {
  const progress = task?.endtime ? undefined : task?.progress;
  if (!progress) return null;
  const { total_bytes: total, bytes_per_sec: rate, seconds_left: left } = progress;
  // A migration sends pages more than once.
  const done = progress.round ? Math.max(total - progress.remaining_bytes, 0) : progress.transferred_bytes;
  const phase = phaseName(progress.phase);
  const parts = [
    phase,
    total > 0 ? formatUsage(done, total) : done > 0 && formatBytes(done),
    rate > 0 && formatRate(rate),
    left && t("{{time}} left", { time: formatDuration(left) }),
  ];
  return (
    // A screen reader must not announce each update.
    <div aria-live="off">
      <Text size="xs" my={4}>
        {parts.filter(Boolean).join(" · ")}
      </Text>
      {total > 0 && <Meter plain value={done / total} label={phase} />}
    </div>
  );
}

/** Polls a running task, because cluster events carry no progress. */
export function LiveTaskProgress({ upid, poll = 1000 }: { upid: string; poll?: number }) {
  return <TaskProgress task={useGet<Task>(taskPath(upid), undefined, { poll }).data} />;
}
