import { Stack } from "@mantine/core";
import { type ReactNode, useState } from "react";

import { type Query, type Task, taskPath, taskState, useGet } from "@/api";
import { t } from "@/i18n";
import {
  Elapsed,
  formatBytes,
  formatDuration,
  formatNumber,
  Loaded,
  Notice,
  noValue,
  sentence,
  TaskProgress,
} from "@/ui";

import classes from "./migration.module.css";
import { RoundCharts } from "./RoundCharts";
import { currentStep, type Step } from "./rounds";
import { Steps } from "./Steps";

/** Cluster events carry no progress, so a running task is polled often. */
export function useMigrationTask(upid: string): Query<Task> {
  const [ended, setEnded] = useState<string>();
  const query = useGet<Task>(taskPath(upid), undefined, { poll: ended === upid ? false : 300, live: false });
  if (query.data?.endtime && ended !== upid) setEnded(upid);
  return query;
}

function Figure({ label, value, large }: { label: string; value: ReactNode; large?: boolean }) {
  return (
    <div role="group" aria-label={label} className={classes.figure} data-large={large}>
      <span>{label}</span>
      <strong>{value}</strong>
    </div>
  );
}

function MemoryFigures({ task, done }: { task: Task; done: boolean }) {
  const progress = task.progress?.round ? task.progress : undefined;
  const milliseconds = (ms: number | undefined) => (ms ? formatDuration(ms / 1000) : noValue);
  return (
    <div className={classes.figures} data-tone={done ? "good" : undefined} role={done ? "status" : undefined}>
      {done ? (
        <Figure large label={t("Downtime")} value={milliseconds(progress?.downtime_ms)} />
      ) : (
        <Figure large label={t("Remaining memory")} value={formatBytes(progress?.remaining_bytes)} />
      )}
      <Figure label={done ? t("Rounds") : t("Round")} value={progress ? formatNumber(progress.round) : noValue} />
      <Figure label={t("Transferred")} value={formatBytes(progress?.transferred_bytes)} />
      {done ? (
        <Figure label={t("Copy time")} value={milliseconds(progress?.total_ms)} />
      ) : (
        <Figure label={t("Elapsed")} value={<Elapsed task={task} />} />
      )}
    </div>
  );
}

function Outcome({ task }: { task: Task }) {
  const state = taskState(task);
  const reason = sentence((task.exitstatus ?? "").replace(/^migrate guest \d+ to \S+: /, ""));
  if (state === "running") return null;
  if (state === "ok") return <Notice tone="good">{t("The guest has been migrated.")}</Notice>;
  if (state === "warning")
    return <Notice tone="warn">{t("The guest has been migrated, but the log has warnings.")}</Notice>;
  if (/cancelled by the user(; the guest stays|$)|context canceled$/i.test(reason))
    return (
      <Notice tone="warn">{t("The migration was cancelled. The guest stays on {{node}}.", { node: task.node })}</Notice>
    );
  return (
    <Notice tone="bad" title={t("The migration failed")}>
      {reason}
    </Notice>
  );
}

/** `plan` lists the expected phases. Without it, they appear as the task reports them. */
export function ProgressView({ task, plan }: { task: Task; plan?: { live: boolean; disks: boolean } }) {
  const current = currentStep(task);
  const [sawDisks, setSawDisks] = useState(false);
  if (current === "disks" && !sawDisks) setSawDisks(true);
  // A container is restarted, so its memory is never copied.
  const vm = task.type !== "vzmigrate";
  const copiesMemory = vm && (current === "memory" || current === "switchover");
  const live = copiesMemory || (vm && (plan?.live || task.progress?.phase === "disks"));
  const steps: Step[] = ["prepare"];
  if (sawDisks || plan?.disks) steps.push("disks");
  if (live) steps.push("memory");
  steps.push("switchover");

  const state = taskState(task);
  const outcome = state === "running" || state === "failed" ? state : "done";
  const running = outcome === "running";
  return (
    <Stack>
      <Steps {...{ steps, current, outcome }} />
      <Outcome task={task} />
      {current !== "switchover" && <TaskProgress task={task} />}
      {running && task.progress?.phase === "postcopy" && (
        <Notice tone="warn">
          {t("Post-copy: the guest runs on the target and depends on both nodes until all memory has arrived.")}
        </Notice>
      )}
      {(running ? live : copiesMemory) && (
        <>
          {outcome !== "failed" && <MemoryFigures task={task} done={!running} />}
          <RoundCharts task={task} />
        </>
      )}
    </Stack>
  );
}

export default function MigrationProgress({ upid }: { upid: string }) {
  const query = useMigrationTask(upid);
  return <Loaded query={query}>{(task) => <ProgressView key={upid} task={task} />}</Loaded>;
}
