import { expect, test } from "vitest";

import { snapshotTree } from "./snapshotTree";

test("an abandoned branch is indented, and the line to the current state is not", () => {
  const rows = snapshotTree([
    { name: "current", parent: "c" },
    { name: "c", parent: "a", snaptime: 3 },
    { name: "b", parent: "a", snaptime: 2 },
    { name: "a", parent: "deleted", snaptime: 1 },
  ]);
  expect(rows.map(({ name, depth }) => `${name} ${depth}`)).toEqual(["a 0", "b 1", "c 0", "current 0"]);
});
