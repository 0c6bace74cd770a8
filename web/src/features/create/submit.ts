import {
  api,
  ApiError,
  type GuestConfig,
  guestPath,
  guestSid,
  path,
  queryClient,
  sleep,
  TaskError,
  uploadFile,
  waitTask,
} from "@/api";
import { difference, driveSize, gib, sizeParameter, toConfig } from "@/features/hardware/config";
import { t } from "@/i18n";
import { run } from "@/ui";

import { applySettings, bootDisk, type Draft, newGuest } from "./draft";
import type { Plan } from "./usePlan";

/** Stores user data as a snippet. Its name has a hash of the text, so a retry or a reused ID replaces nothing else. */
async function storeUserData({ draft, snippetStorage = "" }: Plan): Promise<string> {
  const text = new Blob([draft.userText]);
  const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", await text.arrayBuffer()), 0, 4);
  const name = `vm-${draft.vmid}-user-${Array.from(hash, (byte) => byte.toString(16).padStart(2, "0")).join("")}.yaml`;
  const volume = `${snippetStorage}:snippets/${name}`;
  const storagePath = path`/nodes/${draft.node}/storage/${snippetStorage}`;
  const stored = await api.get<{ volid: string }[]>(`${storagePath}/content`, { content: "snippets" });
  if (stored.some(({ volid }) => volid === volume)) return volume;
  await waitTask(
    uploadFile({ apiPath: `${storagePath}/upload`, params: { content: "snippets", filename: name }, file: text }),
  );
  return volume;
}

export async function withUserData(plan: Plan): Promise<Draft> {
  if (!plan.cloudInit || plan.draft.userData !== "text") return plan.draft;
  try {
    return { ...plan.draft, userData: await storeUserData(plan) };
  } catch (error) {
    if (!(error instanceof ApiError) || error.status === 0) throw error;
    throw new ApiError(error.message, error.status, "", { userText: Object.values(error.fields)[0] ?? error.message });
  }
}

const guestOf = (draft: Draft) => ({ type: "qemu", node: draft.node, vmid: Number(draft.vmid) }) as const;
const apiPathOf = (draft: Draft) => guestPath(guestOf(draft));
const identity = (draft: Draft) => ({ name: draft.name.trim() || undefined, pool: draft.pool || undefined });
const readConfig = async (draft: Draft) => toConfig(await api.get<GuestConfig>(`${apiPathOf(draft)}/config`));

/** Creates a guest without the launch API. A cloned disk is resized afterwards, so `finish` starts a clone. */
export async function create(plan: Plan): Promise<void> {
  const draft = await withUserData(plan);
  const { template } = plan.cloning;
  if (template) {
    const full = draft.mode === "full";
    const target = draft.node === template.node ? undefined : draft.node;
    const params = {
      ...identity(draft),
      newid: draft.vmid,
      full,
      target,
      storage: (full && draft.storage) || undefined,
    };
    await waitTask(api.post(`${guestPath(template)}/clone`, params));
    return;
  }
  const start = draft.start || undefined;
  const params = {
    ...newGuest(draft),
    ...identity(draft),
    vmid: draft.vmid,
    start,
    "ha-managed": draft.ha || undefined,
  };
  await waitTask(api.post(path`/nodes/${draft.node}/qemu`, params));
}

async function growDisk(draft: Draft): Promise<void> {
  const config = await readConfig(draft);
  const disk = bootDisk(config);
  if (!disk || Number(draft.size) * gib <= (driveSize(config, disk) ?? 0)) return;
  await waitTask(api.put(`${apiPathOf(draft)}/resize`, { disk, size: sizeParameter(Number(draft.size)) }));
}

/** Configures and starts a clone of a template. It can be repeated after an error. */
export async function finish(plan: Plan): Promise<void> {
  const { source, vmid, start, ha } = plan.draft;
  if (source !== "template") return;
  const apiPath = apiPathOf(plan.draft);
  const config = await readConfig(plan.draft);
  const changes = difference(config, applySettings({ ...config }, await withUserData(plan), plan.cloudInit));
  if (Object.keys(changes).length > 0) await api.put(`${apiPath}/config`, { ...changes, digest: config.digest });
  await growDisk(plan.draft);
  const sid = guestSid(guestOf(plan.draft));
  const state = start ? "started" : "stopped";
  if (ha) await api.post("/cluster/ha/resources", { sid, state });
  else if (start) run(`${t("Start")}: ${plan.draft.name.trim() || vmid}`, api.post(`${apiPath}/status/start`));
}

/** Whether the guest exists although its creation failed, for example because it could not start. */
export function existsAfterFailure(error: unknown): boolean {
  return error instanceof TaskError && error.message.includes("the guest was created");
}

/** Reloads the list of guests until it has the new one, so that its page does not open with "not found". */
export async function awaitListed(vmid: number): Promise<void> {
  const queryKey = ["/cluster/resources", {}];
  for (let attempt = 0; attempt < 20; attempt++) {
    await queryClient.refetchQueries({ queryKey });
    if (queryClient.getQueryData<{ vmid?: number }[]>(queryKey)?.some((row) => row.vmid === vmid)) return;
    await sleep(250);
  }
}
