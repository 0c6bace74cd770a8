import { expect, test } from "vitest";

import { capacity } from "./capacity";

test("a shared storage counts once, and offline storages and those without guest disks do not count", () => {
  const storage = (name, node, shared, status = "available") => ({
    storage: name,
    node,
    shared,
    status,
    content: name === "nas" ? "backup,images" : "rootdir",
    disk: 1,
    maxdisk: 10,
  });
  const nodes = [
    { node: "n1", status: "online", cpu: 0.5, maxcpu: 8, mem: 2, maxmem: 16 },
    { node: "n2", status: "online", cpu: 1, maxcpu: 2, mem: 3, maxmem: 8 },
    { node: "n3", status: "offline", maxcpu: 4, maxmem: 8 },
  ];
  const storages = [
    ...["n1", "n2"].flatMap((node) => [storage("nas", node, 1), storage("tank", node, 0)]),
    storage("tank", "n3", 0, "unknown"),
    { ...storage("vault", "n1", 1), content: "backup" },
    { ...storage("media", "n1", 1), content: "iso,vztmpl" },
  ];
  expect(capacity(nodes, storages)).toEqual({
    cpu: { used: 6, total: 10 },
    memory: { used: 5, total: 24 },
    storage: { used: 3, total: 30 },
  });
});
