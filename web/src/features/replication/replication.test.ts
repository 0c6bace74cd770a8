import { expect, test } from "vitest";

import { guestObstacle, jobsObstacle, localDisks, moveAdvice, sharedDisks } from "./eligibility";
import { describeSchedule, presets } from "./schedule";
import { jobState } from "./status";

test.each([
  ["*/15", "Every 15 minutes"],
  ["*/7", undefined],
  ["*/0", undefined],
  ["*/6:00", "Every 6 hours"],
  ["every 1m", "Every minute"],
  ["mon..fri 8:5", "Monday to Friday at 08:05"],
  ["sat *-1..7 3:15", undefined],
])("schedule %s", (schedule, words) => expect(describeSchedule(schedule)).toBe(words));

test("every preset has its own description", () => {
  expect(new Set(presets.map(describeSchedule).filter(Boolean)).size).toBe(presets.length);
});

test("only local disks that are not excluded count", () => {
  const storages = [
    { storage: "nas", plugintype: "nfs", shared: 1 },
    { storage: "tank", plugintype: "zfspool", shared: 0 },
    { storage: "thin", plugintype: "lvmthin", shared: 0 },
  ];
  const config = {
    scsi0: "tank:vm-100-disk-0,size=1G",
    scsi1: "nas:100/vm-100-disk-0.raw",
    scsi2: "thin:vm-100-disk-0,replicate=0",
    ide2: "thin:vm-100-cloudinit,media=cdrom",
  };
  const obstacle = (disks) => guestObstacle({ template: 0 }, localDisks(disks, storages));
  expect(localDisks(config, storages).map(({ key }) => key)).toEqual(["scsi0"]);
  expect(obstacle(config)).toBeUndefined();
  expect(obstacle({ ...config, scsi2: "thin:vm-100-disk-0" })).toContain("Disk scsi2");
  expect(obstacle({ scsi1: config.scsi1 })).toContain("nothing to replicate");
  expect(sharedDisks(config, storages).map(({ key }) => key)).toEqual(["scsi1"]);
});

test("LVM needs a synchronous job", () => {
  const disks = [{ key: "scsi0", storage: "thin", type: "lvmthin" }];
  expect(guestObstacle({ type: "qemu" }, disks, true)).toBeUndefined();
  expect(guestObstacle({ type: "qemu" }, disks)).toContain("requires synchronous replication");
  expect(guestObstacle({ type: "lxc" }, disks, true)).toBeUndefined();
});

test("a synchronous job is the only job of its guest", () => {
  expect(jobsObstacle([], true)).toBeUndefined();
  expect(jobsObstacle([{ id: "100-0" }], false)).toBeUndefined();
  expect(jobsObstacle([{ id: "100-0" }], true)).toContain("100-0");
  expect(jobsObstacle([{ id: "100-0", mode: "sync" }], false)).toContain("100-0");
});

test.each([
  [{ status: "in-sync", rests: "the guest is stopped" }, ["good", "In sync"]],
  [{ status: "syncing", pid: 1 }, ["warn", "Syncing", undefined]],
  [{ status: "stale", last_sync: 900 }, ["warn", "Stale", undefined]],
  [{ status: "stale", error: "no space" }, ["bad", "Stale", "no space"]],
  [{ status: "stale", paused: 1, error: "no space" }, ["bad", "Guest paused", "no space"]],
  [{ last_sync: 900 }, ["good", "Synced"]],
])("state of %j", (job, state) => expect(jobState(job, true)).toEqual(state));

test("a guest on shared storage gets advice on how to replicate it", () => {
  expect(moveAdvice({ type: "qemu", status: "running" })).toContain("can move them");
  expect(moveAdvice({ type: "lxc", status: "stopped" })).toContain("can move them");
  expect(moveAdvice({ type: "lxc", status: "running" })).toContain("Shut it down");
});

test("a job without disks shows no CLI command", () => {
  const job = { source: "n1", needless: 1, status: "stale", rests: "run `sauh replication remove 100-0`" };
  expect(jobState(job, true)).toEqual(["neutral", "Not needed", "The guest has no local disks to replicate."]);
});
