import { api, get, path, sleep, waitTask } from "@/api";
import type { StorageConfig } from "@/features/storage/storages";
import { t } from "@/i18n";
import { createStore } from "@/ui";

import { type CephStatus, cephStorages, statusPath } from "../reports";
import { cephPath, readLocalState, refreshCeph } from "../state";
import { type Facts, phasesOf, type Plan, savePlan, type Step } from "./plan";

export interface Run {
  plan: Plan;
  state: "running" | "failed" | "finished";
  /** By step ID; steps that have not been reached are missing. */
  steps: Record<string, "running" | "done" | "failed">;
  error?: unknown;
}

// The run lives outside React, so that it continues while the user looks at other pages.
const current = createStore<Run | undefined>(undefined);

export const useRun = current.useValue;

/** Clears a finished run. */
export function clearRun(): void {
  if (current.get()?.state !== "running") current.set(undefined);
}

function mark(step: Step, state: Run["steps"][string]): void {
  const run = current.get();
  if (run) current.set({ ...run, steps: { ...run.steps, [step.id]: state } });
}

const nodesOf = (steps: Step[]) => [...new Set(steps.map(({ node }) => node))];

export async function readFacts(plan: Plan): Promise<Facts> {
  const states = await Promise.all(
    nodesOf(phasesOf(plan).flat()).map(async (node) => ({ node, ...(await readLocalState(node)) })),
  );
  const daemons = states.flatMap(({ node, daemons: own }) => own.map((daemon) => ({ ...daemon, node })));
  const hasMonitor = daemons.some(({ kind }) => kind === "mon");
  return {
    initialized: states.some(({ initialized }) => initialized),
    daemons,
    storages: cephStorages(await get<StorageConfig[]>("/storage")).map(({ storage }) => storage),
    // Without a quorum, the step of the missing monitor reports the problem.
    status: hasMonitor ? await get<CephStatus>(statusPath).catch(() => undefined) : undefined,
  };
}

/** Waits for the tasks of an earlier attempt, which keep running after the page is reloaded. */
async function awaitEarlierTasks(node: string): Promise<void> {
  const tasks = await get<{ upid: string; type: string }[]>(path`/nodes/${node}/tasks`, { source: "active" });
  // If a task has failed, its step runs again.
  await Promise.allSettled(tasks.filter(({ type }) => type.startsWith("cephcreate")).map(({ upid }) => waitTask(upid)));
}

const readyTimeoutMs = 180_000;
const readyIntervalMs = 2000;

async function perform(plan: Plan, step: Step): Promise<void> {
  if (step.request) {
    const address = [cephPath(step.node), ...step.request.segments.map(encodeURIComponent)].join("/");
    await waitTask(api.post(address, step.request.params));
    return;
  }
  const deadline = Date.now() + readyTimeoutMs;
  while (!step.done(await readFacts(plan))) {
    if (Date.now() > deadline)
      throw new Error(t("The placement groups are not active yet. The Health tab shows what Ceph is waiting for."));
    await sleep(readyIntervalMs);
  }
}

async function performInOrder(plan: Plan, steps: Step[]): Promise<void> {
  for (const step of steps) {
    mark(step, "running");
    try {
      await perform(plan, step);
      mark(step, "done");
    } catch (error) {
      mark(step, "failed");
      throw error;
    }
  }
}

/** Runs the steps of a plan that are not done yet. It resolves with the error that ended the run, if any. */
export async function runSetup(plan: Plan): Promise<unknown> {
  if (current.get()?.state === "running") return undefined;
  savePlan(plan);
  current.set({ plan, state: "running", steps: {} });
  let error: unknown;
  try {
    const phases = phasesOf(plan);
    await Promise.all(nodesOf(phases.flat()).map(awaitEarlierTasks));
    const facts = await readFacts(plan);
    for (const step of phases.flat()) if (step.done(facts)) mark(step, "done");
    for (const phase of phases) {
      const left = phase.filter((step) => !step.done(facts));
      const on = (node: string) => left.filter((step) => step.node === node);
      const results = await Promise.allSettled(nodesOf(left).map((node) => performInOrder(plan, on(node))));
      for (const result of results) if (result.status === "rejected") throw result.reason;
    }
    savePlan(undefined);
  } catch (failure) {
    error = failure;
  }
  current.set({ plan, steps: current.get()?.steps ?? {}, state: error === undefined ? "finished" : "failed", error });
  refreshCeph();
  return error;
}
