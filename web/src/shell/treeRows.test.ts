import { expect, test } from "vitest";

import { treeRows } from "./treeRows";

test("the tree leaves out only the temporary guest of a boot test", () => {
  const guests = [
    { node: "n1", vmid: 100, lock: "create" },
    { node: "n1", vmid: 999_844_173, lock: "create" },
    { node: "n1", vmid: 999_844_174 },
  ];
  const keys = treeRows([{ node: "n1" }], guests, [], []).map(({ key }) => key);
  expect(keys).toEqual(["node/n1", "guest/100", "guest/999844174"]);
});
