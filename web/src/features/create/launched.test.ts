import { expect, test } from "vitest";

import { ApiError, type Task, TaskError } from "@/api";

import { launches, launchFailed } from "./launched";

const launched = { upid: "", vmid: 100, type: "qemu", node: "n1", storage: "nas", password: "secret", by: "ann" };
const failed = (exitstatus: string) => new TaskError({ exitstatus } as Task);

test.each([
  [failed("interrupted: the agent was restarted"), true],
  [failed("the guest may remain: no quorum"), true],
  [new ApiError("no route", 595), true],
  [failed("start guest 100: out of memory"), false],
])("after %s, the password is shown: %s", (error, shown) => {
  launches.set({ 100: launched });
  expect(String(launchFailed(launched, error)).includes("secret")).toBe(shown);
  expect(launches.get()[100] !== undefined).toBe(shown);
});
