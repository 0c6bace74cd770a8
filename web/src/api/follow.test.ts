import { afterEach, expect, test, vi } from "vitest";

import { api, onWrite } from "./client";
import { taskWarnings } from "./tasks";

// There is no page to refresh.
onWrite(() => {});
afterEach(() => vi.unstubAllGlobals());

test("a read follows a guest to its new node, and a write does not", async () => {
  const message = "Configuration file 'nodes/n1/qemu-server/100.conf' does not exist: guest 100 is on node n2\n";
  vi.stubGlobal("fetch", async (url) =>
    url.includes("/nodes/n2/")
      ? Response.json({ data: url })
      : Response.json({ message }, { status: 500, headers: { "Sauh-Error": "not-found" } }),
  );
  expect(await api.get("/nodes/n1/qemu/100/config", { current: true })).toBe(
    "/api2/json/nodes/n2/qemu/100/config?current=1",
  );
  await expect(api.post("/nodes/n1/qemu/100/status/stop")).rejects.toThrow("is on node n2");
  await expect(api.get("/cluster/resources")).rejects.toThrow("is on node n2");
});

test("the warnings of a task are read from its log", async () => {
  const lines = [
    "2026-01-02 03:04:05.000 WARN: no limits",
    "2026-01-02 03:04:05.000 said WARN: no",
    "TASK WARNINGS: 1",
  ];
  vi.stubGlobal("fetch", async () => Response.json({ data: lines.map((text) => ({ t: text })) }));
  expect(await taskWarnings("UPID:n1:1:1:1:vzstart:100:root@pam:")).toEqual(["no limits"]);
});
