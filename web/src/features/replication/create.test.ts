import { afterEach, expect, test, vi } from "vitest";

import { api } from "@/api";

import { createJob, modeChange } from "./create";

vi.mock("@/api", async (original) => ({ ...(await original()), api: { post: vi.fn() } }));
afterEach(() => vi.resetAllMocks());

const values = {
  vmid: "100",
  target: "n2",
  synchronous: true,
  strict: true,
  storage: "",
  schedule: "*/15",
  rate: "",
  "max-loss": 60,
  comment: "",
};
const job = { vmid: "100", target: "n2" };

test("each mode sends only its own options, and no schedule that was not chosen", async () => {
  await createJob(values);
  await createJob({ ...values, synchronous: false });
  await createJob({ ...values, synchronous: false, schedule: "", storage: "tank" });
  expect(api.post.mock.calls.map(([, params]) => params)).toEqual([
    { ...job, mode: "sync", strict: true },
    { ...job, mode: "scheduled", schedule: "*/15", "max-loss": 60 },
    { ...job, mode: "scheduled", "max-loss": 60, "move-to": "tank" },
  ]);
});

test("an edit sends the mode only if it changes", () => {
  expect(modeChange({}, values)).toEqual({ mode: "sync" });
  expect(modeChange({ mode: "sync" }, values)).toEqual({});
  expect(modeChange({ mode: "sync" }, { ...values, synchronous: false })).toEqual({ mode: "scheduled" });
});
