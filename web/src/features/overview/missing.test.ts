import { expect, test } from "vitest";

import { missingSteps } from "./missing";

const fresh = {
  cluster: { expected_votes: 1 },
  ha: { nodes: [{}] },
  storages: [{ shared: 0, content: "images,iso" }],
  replications: [],
  backupJobs: [],
};

test("a new cluster lacks everything", () =>
  expect(missingSteps(fresh)).toEqual(["nodes", "storage", "fencing", "backups"]));

test("nothing is missing before it is loaded", () => expect(missingSteps({ storages: [] })).toEqual([]));

test.each([
  ["nodes", true, { cluster: { expected_votes: 2 } }],
  ["nodes", false, { cluster: { expected_votes: 3 } }],
  ["storage", true, { storages: [{ shared: 1, content: "backup,iso" }] }],
  ["storage", false, { storages: [{ shared: 1, content: "iso,rootdir" }] }],
  ["storage", false, { replications: [{}] }],
  ["fencing", false, { ha: { nodes: [{}, { fencing: [{}] }] } }],
  ["backups", true, { backupJobs: [{ enabled: 0 }] }],
  ["backups", false, { backupJobs: [{ enabled: 0 }, {}] }],
])("%s is missing: %s, with %j", (step, missing, change) =>
  expect(missingSteps({ ...fresh, ...change }).includes(step)).toBe(missing),
);
