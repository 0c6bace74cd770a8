import { expect, test } from "vitest";

import type { CephStatus } from "../reports";
import { type Facts, phasesOf, type Plan } from "./plan";

const plan: Plan = {
  network: "10.0.2.0/24",
  "cluster-network": "",
  small: false,
  monitors: ["n1", "n2"],
  managers: ["n1"],
  disks: { n1: ["/dev/sdb", "/dev/sdc"], n2: ["/dev/sdb"] },
  name: "vms",
  size: 2,
  min_size: 2,
};

const status = (quorum: string[], pgState: string): CephStatus => ({
  health: { status: "HEALTH_WARN" },
  quorum_names: quorum,
  monmap: { num_mons: 2 },
  mgrmap: { available: true },
  osdmap: { num_osds: 3, num_up_osds: 3, num_in_osds: 3 },
  pgmap: { num_pgs: 32, pgs_by_state: [{ state_name: pgState, count: 32 }], bytes_used: 0, bytes_total: 1 },
});

const left = (facts: Facts) =>
  phasesOf(plan)
    .flat()
    .filter((step) => !step.done(facts))
    .map(({ id }) => id);

test("an interrupted setup has only the missing steps left", () => {
  const facts: Facts = {
    initialized: true,
    storages: [],
    status: status(["n1"], "active+clean"),
    daemons: [
      { kind: "mon", id: "n1", node: "n1", state: "running" },
      { kind: "mon", id: "n2", node: "n2", state: "running" },
      { kind: "osd", id: "0", node: "n1", state: "running", device: "/dev/sdb" },
    ],
  };
  expect(left(facts)).toEqual(["mon n2", "mgr n1", "osd n1 /dev/sdc", "osd n2 /dev/sdb", "pool", "ready"]);
});

test("the setup is ready when all placement groups are active", () => {
  const facts = { initialized: true, storages: ["vms"], daemons: [] };
  expect(left({ ...facts, status: status([], "creating+peering") })).toContain("ready");
  expect(left({ ...facts, status: status([], "active+clean") })).not.toContain("ready");
});
