import {
  api,
  get,
  type Guest,
  guestPath,
  guestSid,
  isContainer,
  type Params,
  path,
  setOrDelete,
  waitTask,
} from "@/api";
import { t } from "@/i18n";

import type { JobConfig } from "./jobs";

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

/** The options that can be changed later. Each mode refuses those of the other. */
export function settings({ synchronous, strict, schedule, rate, comment, "max-loss": maxLoss }: Values): Params {
  const own = synchronous ? { strict } : { schedule: schedule.trim(), "max-loss": maxLoss };
  return { ...own, rate, comment: comment.trim() };
}

/** Returns the ID of the new job. */
export async function createJob(values: Values): Promise<string> {
  const taken = new Set((await get<JobConfig[]>("/cluster/replication")).map(({ id }) => id));
  let number = 0;
  while (taken.has(`${values.vmid}-${number}`)) number++;
  const id = `${values.vmid}-${number}`;
  await api.post("/cluster/replication", {
    id,
    type: "local",
    target: values.target,
    mode: values.synchronous ? "sync" : undefined,
    ...setOrDelete(settings(values), {}),
  });
  return id;
}

/**
 * The server refuses a job without local disks, and local disks for an HA resource without a job. So HA ignores the
 * guest in between, which keeps its options and rules.
 */
export async function moveAndCreateJob(guest: Guest, disks: string[], values: Values): Promise<string> {
  const resource = path`/cluster/ha/resources/${guestSid(guest)}`;
  const { state = "started" } = guest.hastate ? await get<{ state?: string }>(resource) : { state: "ignored" };
  const setState = (to: string) => (state === "ignored" ? undefined : api.put(resource, { state: to }));
  const restore = async () => {
    try {
      await setState(state);
    } catch (cause) {
      throw new Error(t("HA still ignores the guest. Set its requested state on its HA tab."), { cause });
    }
  };
  const noun = isContainer(guest) ? "volume" : "disk";
  await setState("ignored");
  try {
    for (const disk of disks)
      await waitTask(api.post(`${guestPath(guest)}/move_${noun}`, { [noun]: disk, storage: values.storage }));
    return await createJob(values);
  } finally {
    await restore();
  }
}
