import { api, type Guest, guestPath, guestSid, isContainer, type Params, path, type Task, useGet } from "@/api";
import { t } from "@/i18n";

import { migrationParams } from "./preflight";

/** A migration that the dialog follows. */
export interface Started {
  source: string;
  target?: string;
  live: boolean;
  disks: boolean;
  upid?: string;
  /** Set if HA starts the task: the guest's migration tasks from before the request. */
  earlier?: string[];
}

const tasksPath = (node: string) => path`/nodes/${node}/tasks`;
const tasksOf = (guest: Guest) => ({
  vmid: guest.vmid,
  typefilter: isContainer(guest) ? "vzmigrate" : "qmigrate",
  source: "all",
  limit: 5,
});

/** A running VM migrates live, and a running container is restarted. */
export async function startDirectly(guest: Guest, running: boolean, params: Params): Promise<Pick<Started, "upid">> {
  const mode = { [isContainer(guest) ? "restart" : "online"]: running };
  return { upid: await api.post(`${guestPath(guest)}/migrate`, { ...migrationParams(guest, params), ...mode }) };
}

/** Asks HA to migrate the guest and those that must stay with it. The response has no task: HA starts that later. */
export async function startThroughHa(guest: Guest, node: string): Promise<Pick<Started, "earlier">> {
  const earlier = await api.get<Task[]>(tasksPath(guest.node), tasksOf(guest));
  const response = await api.post<{ "blocking-resources"?: { sid: string }[] }>(
    path`/cluster/ha/resources/${guestSid(guest)}/migrate`,
    { node },
  );
  const names = response["blocking-resources"]?.map(({ sid }) => sid).join(", ");
  if (names) throw new Error(t("An HA rule of {{names}} does not allow node {{node}}.", { names, node }));
  return { earlier: earlier.map(({ upid }) => upid) };
}

/** The ID of the migration's task, as soon as there is one. */
export function useStartedTask(guest: Guest, { source, upid, earlier }: Started): string | undefined {
  const tasks = useGet<Task[]>(tasksPath(source), tasksOf(guest), { poll: 1000, enabled: upid === undefined });
  if (upid !== undefined || !tasks.isFetchedAfterMount) return upid;
  return tasks.data?.findLast((task) => !earlier?.includes(task.upid))?.upid;
}
