import { expect, test } from "vitest";

import { bestTarget, migrationParams } from "./preflight";
import { chartPoints } from "./rounds";

const nodes = [
  { node: "n2", mem: 7, maxmem: 8 },
  { node: "n3", mem: 1, maxmem: 8 },
];
const best = (n2, n3, more = {}) => {
  const targets = [
    { node: "n2", eligible: true, ...n2 },
    { node: "n3", eligible: true, ...n3 },
  ];
  return bestTarget({ targets, ...more }, nodes);
};
const refused = (code) => ({ eligible: false, reasons: [{ code }] });

test("the best target is eligible, has no warnings, has replicas, and has the most free memory", () => {
  expect(best({}, {})).toBe("n3");
  expect(best({ replicated: true }, {})).toBe("n2");
  expect(best({ replicated: true, warnings: [{}] }, {})).toBe("n3");
  expect(best({}, refused("target-storage"))).toBe("n2");
  expect(best(refused("target-storage"), refused("offline"))).toBe("n2");
  expect(best(refused("target-storage"), refused("offline"), { blockers: [{}] })).toBeUndefined();
});

test("the chart has the start, the finished rounds and the current round", () => {
  const rounds = [{ round: 1, last_round: 2, remaining_bytes: 40, bytes: 500, ms: 2000, dirty_bytes_per_sec: 20 }];
  const progress = { round: 3, total_bytes: 1000, remaining_bytes: 15, bytes_per_sec: 260, dirty_bytes_per_sec: 21 };
  expect(chartPoints({ progress, rounds })).toEqual([
    { round: 0, remaining: 1000, throughput: 250, dirtyRate: 20 },
    { round: 2, remaining: 40, throughput: 250, dirtyRate: 20 },
    { round: 3, remaining: 15, throughput: 260, dirtyRate: 21 },
  ]);
  expect(chartPoints({ progress: { ...progress, round: 2 }, rounds })).toHaveLength(2);
});

test("the target storage parameter has the name that the VM or container API expects", () => {
  expect(migrationParams({ type: "qemu" }, { targetstorage: "a" })).toEqual({ targetstorage: "a" });
  expect(migrationParams({ type: "lxc" }, { targetstorage: "a" })).toEqual({ "target-storage": "a" });
});
