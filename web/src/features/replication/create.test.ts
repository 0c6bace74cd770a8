import { afterEach, expect, test, vi } from "vitest";

import { api } from "@/api";

import { createJob, moveAndCreateJob } from "./create";

vi.mock("@/api", async (original) => ({
  ...(await original()),
  api: { post: vi.fn(), put: vi.fn() },
  get: async (path) => (path === "/cluster/replication" ? [] : { state: "stopped" }),
}));
afterEach(() => vi.resetAllMocks());

const guest = { type: "qemu", vmid: 100, node: "n1", hastate: "stopped" };
const values = {
  vmid: "100",
  target: "n2",
  synchronous: true,
  strict: true,
  storage: "tank",
  schedule: "*/15",
  rate: "",
  "max-loss": 60,
  comment: "",
};
const job = { id: "100-0", type: "local", target: "n2" };
const states = () => api.put.mock.calls.map(([, { state }]) => state);

test("each mode sends only its own options", async () => {
  await createJob(values);
  await createJob({ ...values, synchronous: false });
  expect(api.post.mock.calls.map(([, params]) => params)).toEqual([
    { ...job, mode: "sync", strict: true },
    { ...job, schedule: "*/15", "max-loss": 60 },
  ]);
});

test("HA ignores the guest from before the move until the job exists", async () => {
  const seen = [];
  api.post.mockImplementation(async (path) => void seen.push([path, ...states()]));
  await moveAndCreateJob(guest, ["scsi0"], values);
  expect(seen).toEqual([
    ["/nodes/n1/qemu/100/move_disk", "ignored"],
    ["/cluster/replication", "ignored"],
  ]);
  expect(states()).toEqual(["ignored", "stopped"]);
});

test("a failed move hands the guest back to HA", async () => {
  api.post.mockRejectedValue(new Error("no space"));
  await expect(moveAndCreateJob(guest, ["scsi0"], values)).rejects.toThrow("no space");
  expect(states()).toEqual(["ignored", "stopped"]);
});

test("a guest outside HA only moves", async () => {
  await moveAndCreateJob({ ...guest, hastate: undefined }, ["scsi0"], values);
  expect(states()).toEqual([]);
});
