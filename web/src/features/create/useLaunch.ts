import { useState } from "react";

import { api, get, type Params, refresh, sleep, type Task, taskPath, useSession, waitTask } from "@/api";
import type { Launched } from "@/api/wire";

import { launches, launchFailed } from "./launched";

const keysKey = (username: string) => `sauh.sshkeys.${username}`;

/** The public keys of the user's last launch (creating and starting a guest in one task) in this browser. */
export function useRememberedKeys(): string {
  const { username } = useSession();
  const [keys] = useState(() => localStorage.getItem(keysKey(username)) ?? "");
  return keys;
}

/** Returns when the guest has started. Its page shows the rest of the task, which is the wait for SSH. */
async function awaitStarted(upid: string): Promise<void> {
  for (;;) {
    const task = await get<Task>(taskPath(upid)).catch(() => undefined);
    // waitTask reports a failure, and tolerates a temporarily unreachable node.
    if (!task || task.endtime) return void (await waitTask(upid));
    if (task.progress?.phase === "wait-ssh") return refresh();
    await sleep(300);
  }
}

/** `launch` resolves to the new guest's ID. `upid` is the ID of its task while it runs. */
export function useLaunch() {
  const { username } = useSession();
  const [upid, setUpid] = useState<string>();
  const launch = async (params: Params): Promise<string> => {
    const launched = await api.post<Launched>("/sauh/launch", params);
    const keys = params["ssh-public-keys"];
    if (typeof keys === "string") localStorage.setItem(keysKey(username), keys);
    launches.set({ ...launches.get(), [launched.vmid]: { ...launched, by: username } });
    setUpid(launched.upid);
    try {
      await awaitStarted(launched.upid);
    } catch (error) {
      throw launchFailed(launched, error);
    } finally {
      setUpid(undefined);
    }
    return String(launched.vmid);
  };
  return { launch, upid };
}
