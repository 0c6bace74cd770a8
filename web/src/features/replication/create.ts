import { api, type Params, setOrDelete } from "@/api";
import type { NewReplication } from "@/api/wire";

import { isSynchronous, type JobConfig } from "./jobs";

export interface Values {
  vmid: string;
  target: string;
  synchronous: boolean;
  strict: boolean;
  /** The local storage to which the disks move first, or "". */
  storage: string;
  schedule: string;
  rate: number | string;
  "max-loss": number | string;
  comment: string;
}

/** The options that can be changed later. Each mode rejects the options of the other. */
export function settings({ synchronous, strict, schedule, rate, comment, "max-loss": maxLoss }: Values): Params {
  const own = synchronous ? { strict } : { schedule: schedule.trim(), "max-loss": maxLoss };
  return { ...own, rate, comment: comment.trim() };
}

const mode = ({ synchronous }: Values) => (synchronous ? "sync" : "scheduled");

/** The parameter that changes a job's mode, if the form has a different mode. */
export function modeChange(job: JobConfig, values: Values): Params {
  return values.synchronous === isSynchronous(job) ? {} : { mode: mode(values) };
}

/** The result has a task if disks move. */
export function createJob(values: Values): Promise<NewReplication> {
  const { vmid, target, storage, strict } = values;
  const options = { ...settings(values), strict: (values.synchronous && strict) || "", "move-to": storage };
  return api.post<NewReplication>("/sauh/replication", {
    vmid,
    target,
    mode: mode(values),
    ...setOrDelete(options, {}),
  });
}
