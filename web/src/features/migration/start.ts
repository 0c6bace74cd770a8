import { api, type Guest, guestPath, type Params, path, type Task, useGet } from "@/api";
import { t } from "@/i18n";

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
const tasksOf = (vmid: number) => ({ vmid, typefilter: "qmigrate", source: "all", limit: 5 });

export async function startDirectly(guest: Guest, params: Params): Promise<Pick<Started, "upid">> {
  return { upid: await api.post(`${guestPath(guest)}/migrate`, params) };
}

/** Asks HA to migrate the guest and those that must stay with it. The response has no task: HA starts that later. */
export async function startThroughHa(guest: Guest, node: string): Promise<Pick<Started, "earlier">> {
  const earlier = await api.get<Task[]>(tasksPath(guest.node), tasksOf(guest.vmid));
  const response = await api.post<{ "blocking-resources"?: { sid: string }[] }>(
    path`/cluster/ha/resources/${`vm:${guest.vmid}`}/migrate`,
    { node },
  );
  const names = response["blocking-resources"]?.map(({ sid }) => sid).join(", ");
  if (names) throw new Error(t("An HA rule of {{names}} does not allow node {{node}}.", { names, node }));
  return { earlier: earlier.map(({ upid }) => upid) };
}

/** The ID of the migration's task, as soon as there is one. */
export function useStartedTask(vmid: number, { source, upid, earlier }: Started): string | undefined {
  const tasks = useGet<Task[]>(tasksPath(source), tasksOf(vmid), { poll: 1000, enabled: upid === undefined });
  if (upid !== undefined || !tasks.isFetchedAfterMount) return upid;
  return tasks.data?.findLast((task) => !earlier?.includes(task.upid))?.upid;
}
