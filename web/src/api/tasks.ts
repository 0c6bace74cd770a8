import { ApiError, get, path, sleep } from "./client";
import { useCan } from "./permissions";
import { refresh, useGet } from "./query";
import { useSession } from "./session";
import type { LogLine, Task, TaskList } from "./wire";

export type { Task };

export function isUpid(value: unknown): value is string {
  return typeof value === "string" && value.startsWith("UPID:");
}

export function parseUpid(upid: string): { node: string; type: string; id: string } {
  const [, node = "", , , , type = "", id = ""] = upid.split(":");
  return { node, type, id };
}

/** The path of a task with its progress. */
export function taskPath(upid: string): string {
  return path`/sauh/nodes/${parseUpid(upid).node}/tasks/${upid}`;
}

export function taskState(task: Pick<Task, "endtime" | "exitstatus">): "running" | "ok" | "warning" | "failed" {
  if (!task.endtime) return "running";
  if (task.exitstatus === "OK") return "ok";
  return task.exitstatus?.startsWith("WARNINGS") ? "warning" : "failed";
}

export class TaskError extends ApiError {
  readonly upid: string;

  constructor(task: Task) {
    super(task.exitstatus ?? "", 500);
    this.upid = task.upid;
  }
}

/** A task survives a short network fault, and a restart of the agent (Sauh's per-node service). */
const unreachableLimitMs = 60_000;

/** Waits for the task that a request starts, if it starts one. Rejects with TaskError if the task fails. */
export async function waitTask(started: unknown): Promise<Task | undefined> {
  const upid = await started;
  if (!isUpid(upid)) return undefined;
  let lastResponse = Date.now();
  for (let delay = 150; ; delay = Math.min(delay * 1.5, 1500)) {
    let task: Task | undefined;
    try {
      task = await get<Task>(taskPath(upid));
      lastResponse = Date.now();
    } catch (error) {
      const unreachable = error instanceof ApiError && (error.status === 0 || error.status === 595);
      if (!unreachable || Date.now() - lastResponse > unreachableLimitMs) throw error;
    }
    if (task?.endtime) {
      refresh();
      if (taskState(task) === "failed") throw new TaskError(task);
      return task;
    }
    await sleep(delay);
  }
}

/** The API path that serves a task's log and cancels the task. */
export function taskApiPath(upid: string): string {
  return path`/nodes/${parseUpid(upid).node}/tasks/${upid}`;
}

export function useMayCancel(task: Task | undefined): boolean {
  const can = useCan();
  const { username } = useSession();
  return task !== undefined && !task.endtime && (task.user === username || can(`/nodes/${task.node}`, "Sys.Modify"));
}

/** The running tasks of the given types that the user may see. */
export function useRunningTasks(...types: string[]): Task[] {
  const tasks = useGet<TaskList>("/sauh/tasks", undefined, { poll: 15_000 }).data?.tasks ?? [];
  return tasks.filter((task) => !task.endtime && types.includes(task.type));
}

/** The warnings in a task's log, without their prefix. */
export async function taskWarnings(upid: string): Promise<string[]> {
  // A limit of 0 returns all lines.
  const lines = await get<LogLine[]>(`${taskApiPath(upid)}/log`, { limit: 0 });
  return lines.flatMap((line) => line.t.match(/^(?:[\d-]+ [\d:.]+ )?WARN: (.+)/)?.[1] ?? []);
}
