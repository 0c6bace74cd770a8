import { Group, Text } from "@mantine/core";
import { IconListDetails } from "@tabler/icons-react";

import { type Task, taskState, useGet } from "@/api";
import type { TaskList } from "@/api/wire";
import { t } from "@/i18n";
import {
  DataTable,
  Empty,
  formatDuration,
  GuestLink,
  href,
  LiveTaskProgress,
  RelativeTime,
  sentence,
  Status,
  TextLink,
} from "@/ui";

import { taskGuest, taskName } from "./names";

/** The tasks of all nodes, the newest first. Events report their start and end, so polling is only a fallback. */
export function useTasks() {
  return useGet<TaskList>("/sauh/tasks", undefined, { poll: 15_000 });
}

export function TaskStatus({ task }: { task: Task }) {
  if (task.exitstatus?.includes("cancelled by the user")) return <Status tone="neutral">{t("Cancelled")}</Status>;
  if (task.exitstatus?.startsWith("unknown:")) return <Status tone="neutral">{t("Unknown")}</Status>;
  return {
    running: <Status tone="info">{t("In progress")}</Status>,
    ok: <Status tone="good">{t("Succeeded")}</Status>,
    warning: <Status tone="warn">{t("Warnings")}</Status>,
    failed: <Status tone="bad">{t("Failed")}</Status>,
  }[taskState(task)];
}

export function TaskObject({ task }: { task: Task }) {
  const vmid = taskGuest(task);
  return vmid && !task.former ? <GuestLink vmid={vmid} /> : task.id;
}

export function TaskTable({ tasks, label }: { tasks: Task[]; label: string }) {
  return (
    <DataTable
      label={label}
      rows={tasks}
      rowKey={(task) => task.upid}
      empty={<Empty icon={IconListDetails} title={t("No tasks")} />}
      columns={[
        {
          title: t("Task"),
          render: (task) => <TextLink to={href.task(task.upid)}>{taskName(task.type, task.id)}</TextLink>,
        },
        { title: t("Object"), render: (task) => <TaskObject task={task} /> },
        {
          title: t("Status"),
          render: (task) => (
            <Group gap={8} wrap="nowrap">
              <TaskStatus task={task} />
              {!task.endtime && <LiveTaskProgress upid={task.upid} poll={3000} />}
              {taskState(task) === "failed" && (
                <Text size="xs" c="dimmed" lineClamp={1} maw={320} visibleFrom="lg">
                  {sentence(task.exitstatus ?? "")}
                </Text>
              )}
            </Group>
          ),
        },
        { title: t("Node"), render: (task) => task.node, wide: true },
        { title: t("User"), render: (task) => task.user, wide: true },
        { title: t("Start time"), render: (task) => <RelativeTime time={task.starttime} />, wide: true },
        {
          title: t("Duration"),
          render: (task) => formatDuration(task.endtime && task.endtime - task.starttime),
          align: "right",
          wide: true,
        },
      ]}
    />
  );
}
