import { Button } from "@mantine/core";
import { IconDownload } from "@tabler/icons-react";
import { lazy, Suspense } from "react";

import { api, parseUpid, type Task, taskApiPath, taskPath, taskState, url, useGet, useMayCancel } from "@/api";
import { t } from "@/i18n";
import {
  confirm,
  Elapsed,
  formatTime,
  LiveTaskProgress,
  Loaded,
  Loading,
  NodeLink,
  Notice,
  Page,
  Panel,
  Properties,
  sentence,
} from "@/ui";

import { taskTitle } from "./names";
import { TaskLog } from "./TaskLog";
import { TaskObject, TaskStatus, useTasks } from "./TaskTable";

const MigrationProgress = lazy(() => import("@/features/migration/MigrationProgress"));

function Details({ task }: { task: Task }) {
  const download = (
    <Button
      component="a"
      variant="default"
      href={url(`${taskApiPath(task.upid)}/log`, { download: true })}
      download
      leftSection={<IconDownload size={15} aria-hidden />}
    >
      {t("Download")}
    </Button>
  );
  return (
    <>
      {task.type === "qmigrate" || task.type === "vzmigrate" ? (
        <Suspense fallback={<Loading />}>
          <MigrationProgress upid={task.upid} />
        </Suspense>
      ) : task.endtime ? (
        taskState(task) === "failed" && <Notice tone="bad">{sentence(task.exitstatus ?? "")}</Notice>
      ) : (
        <LiveTaskProgress upid={task.upid} />
      )}
      <Panel title={t("Details")}>
        <Properties
          rows={[
            [t("Object"), task.id && <TaskObject key="object" task={task} />],
            [t("Node"), <NodeLink key="node" node={task.node} />],
            [t("User"), task.user],
            [t("Start time"), formatTime(task.starttime)],
            [t("Duration"), <Elapsed key="elapsed" task={task} />],
            [t("Task ID"), task.upid],
          ]}
        />
      </Panel>
      <Panel title={t("Log")} actions={download}>
        <TaskLog upid={task.upid} running={!task.endtime} />
      </Panel>
    </>
  );
}

export default function TaskPage({ upid }: { upid: string }) {
  const query = useGet<Task>(taskPath(upid));
  // A node that is down cannot report an unfinished task, but the list has what was last known of it.
  const listed = useTasks().data?.tasks?.find((one) => one.upid === upid);
  const lastKnown = query.isError ? listed : undefined;
  const task = lastKnown ?? query.data;
  const mayCancel = useMayCancel(task);
  const title = taskTitle(parseUpid(upid)) || t("Task");
  const cancel = () =>
    confirm({
      title: t("Cancel the task {{name}}?", { name: title }),
      message: t("The task stops as soon as it safely can. Steps that it has completed may remain in effect."),
      submitLabel: t("Cancel task"),
      danger: true,
      onConfirm: () => api.delete(taskApiPath(upid)),
    });

  return (
    <Page
      title={title}
      status={task && <TaskStatus task={task} />}
      actions={
        mayCancel && (
          <Button variant="default" onClick={cancel}>
            {t("Cancel task")}
          </Button>
        )
      }
    >
      {lastKnown ? (
        <Details task={lastKnown} />
      ) : (
        <Loaded query={query}>{(loaded) => <Details task={loaded} />}</Loaded>
      )}
    </Page>
  );
}
