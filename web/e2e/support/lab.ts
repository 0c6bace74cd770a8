// The lab that the specs use:
//   SAUH_URL       the first node (default https://127.0.0.1:8006)
//   SAUH_CLUSTER_URL  the cluster address (default https://127.0.0.1:8009)
//   SAUH_PASSWORD  the password of admin@pve
//   SAUH_BINARY    the sauh program (default ../bin/sauh)
//   SAUH_GUEST_BINARY  sauh-guest, if it is not beside that program
//   SAUH_LAB       the lab's name, if it is not the default
import { execFile } from "node:child_process";
import { promisify } from "node:util";

import { expect } from "@playwright/test";

export const password = process.env.SAUH_PASSWORD ?? "";

/** Runs `sauh lab ...` and returns its output. */
export async function lab(...args: string[]): Promise<string> {
  const name = process.env.SAUH_LAB ? ["--name", process.env.SAUH_LAB] : [];
  const binary = process.env.SAUH_BINARY ?? "../bin/sauh";
  return (await promisify(execFile)(binary, ["lab", ...name, ...args], { maxBuffer: 1 << 26 })).stdout;
}

/** Runs `sauh ...` as root on n1, to prepare a test or to check its result. */
export function sauh(...args: string[]): Promise<string> {
  return lab("exec", "n1", "--", "sauh", ...args);
}

/** Sends an API request as root, waits for the task that it may start, and returns the response's data. */
export async function rootApi(method: "get" | "post" | "put" | "delete", path: string, params = {}) {
  const output = await sauh("api", method, path, ...Object.entries(params).map(([name, value]) => `${name}=${value}`));
  // The command prints a string without quotes.
  const data = /^([[{]|-?[\d.]+$|null$)/.test(output.trim()) ? JSON.parse(output) : output.trim();
  if (typeof data === "string" && data.startsWith("UPID:")) {
    const status = () => rootApi("get", `/nodes/${data.split(":")[1]}/tasks/${data}/status`);
    await expect.poll(async () => (await status()).status).toBe("stopped");
    expect((await status()).exitstatus, data).toMatch(/^(OK|WARNINGS)/);
  }
  return data;
}

export async function findGuest(vmid: number) {
  return (await rootApi("get", "/sauh/guests")).find((guest) => guest.vmid === vmid);
}

/** Stops and destroys the guests that exist. */
export async function removeGuests(...vmids: number[]): Promise<void> {
  for (const vmid of vmids) {
    const guest = await findGuest(vmid);
    if (!guest) continue;
    const type = guest.type ?? "qemu";
    if (guest.hastate) await rootApi("delete", `/cluster/ha/resources/${type === "lxc" ? "ct" : "vm"}:${vmid}`);
    const path = `/nodes/${guest.node}/${type}/${vmid}`;
    if (guest.status !== "stopped") await rootApi("post", `${path}/status/stop`, { "overrule-shutdown": 1 });
    await rootApi("delete", path, { purge: 1 });
  }
}
