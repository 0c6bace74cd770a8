import { expect, test } from "vitest";

import { type NodeStorage, resolver } from "@/api";

import { mayUse, sizeKind, sourcesOf, verifies } from "./backups";
import { createParams, jobValues, updateParams } from "./jobForm";
import { covers, type Job } from "./jobs";
import { fromTemplate, toTemplate } from "./options";
import { omittedDisks, originalStorages, parseConfig, restoreParams, staticAddresses, suggestName } from "./restore";
import { describeRetention, retentionRules } from "./retention";

test("retention is read from a storage's text and from a job's object", () => {
  expect(retentionRules("keep-daily=7,keep-last=3,keep-weekly=0")).toBe("keep-last=3,keep-daily=7");
  expect(describeRetention({ "keep-daily": "7", "keep-last": 3 })).toBe("Keep last 3, 7 daily");
  for (const all of [undefined, "keep-all=1", { "keep-all": 1 }]) expect(retentionRules(all)).toBe("");
});

test("notes survive the template's escapes", () => {
  const notes = "C:\\new\n{{guestname}}";
  expect(toTemplate(notes)).toBe("C:\\\\new\\n{{guestname}}");
  expect(fromTemplate(toTemplate(notes))).toBe(notes);
});

test("a shared storage is read once, and a local one on each node", () => {
  const storages = ["n1", "n2"].flatMap((node) =>
    [
      { storage: "nas", shared: 1, content: "backup", status: "available" },
      { storage: "local", shared: 0, content: "iso,backup", status: "available" },
      { storage: "tank", shared: 0, content: "images", status: "available" },
    ].map((one) => ({ ...one, node }) as NodeStorage),
  );
  const places = sourcesOf(storages, "n2").map(({ storage, node }) => `${storage}@${node}`);
  expect(places).toEqual(["nas@n2", "local@n1", "local@n2"]);
});

test("a user without Datastore.Allocate uses only the backups of permitted guests", () => {
  const can = resolver({ "/storage/nas": { "Datastore.AllocateSpace": 1 }, "/vms/100": { "VM.Backup": 1 } });
  expect([100, 101, undefined].map((vmid) => mayUse(can, "nas", vmid))).toEqual([true, false, false]);
  expect(mayUse(can, "other", 100)).toBe(false);
});

test.each<[Partial<Job>, boolean]>([
  [{ vmid: "100,101" }, true],
  [{ vmid: "1000" }, false],
  [{ all: 1 }, true],
  [{ all: 1, node: "n2" }, false],
  [{ all: 1, exclude: "100" }, false],
  [{ exclude: "101" }, true],
  [{ pool: "prod" }, true],
  [{ pool: "test" }, false],
])("the job %j covers the guest: %s", (job, covered) => {
  expect(covers({ id: "j", ...job }, { vmid: 100, node: "n1", pool: "prod" })).toBe(covered);
});

test("a new job sends only its kind of selection", () => {
  const params = createParams({ ...jobValues(undefined, [100]), storage: "nas", exclude: ["101"], pool: "prod" });
  expect(params).toMatchObject({ storage: "nas", vmid: "100" });
  for (const name of ["all", "exclude", "pool", "prune-backups"]) expect(params[name]).toBeUndefined();
});

test("an edit of a job sends only changes", () => {
  const job: Job = { id: "j", storage: "nas", schedule: "daily", all: 1, exclude: "101", bwlimit: 1000 };
  expect(updateParams(job, jobValues(job))).toEqual({});
  expect(updateParams(job, { ...jobValues(job), selection: "pool", pool: "prod", ownRetention: true })).toEqual({
    pool: "prod",
    "prune-backups": "keep-all=1",
    delete: "all,exclude",
  });
});

test("the original storages are those of the disks in the backup", () => {
  const vm = parseConfig(`#scsi9: comment:x
name: db
ide2: isos:iso/debian.iso,media=cdrom
scsi0: local-lvm:vm-100-disk-0,size=8G
scsi1: scratch:vm-100-disk-1,backup=0
efidisk0: tank:vm-100-disk-2
[old]
scsi2: gone:vm-100-disk-3
`);
  expect([vm.name, originalStorages(vm)]).toEqual(["db", ["local-lvm", "tank"]]);
  expect(originalStorages(parseConfig("rootfs: tank:subvol-1\nmp0: /srv,mp=/srv\n"))).toEqual(["tank"]);
});

test("a backup omits excluded disks, and mount points without backup=1", () => {
  const vm = "ide2: none,media=cdrom\nscsi0: a:b\nscsi1: a:c,backup=0\n";
  const container = "rootfs: a:b\nmp0: a:c,mp=/c\nmp1: a:d,mp=/d,backup=1\nmp2: /srv,mp=/e,backup=1\n";
  expect([vm, container].map((text) => omittedDisks(parseConfig(text)))).toEqual([["scsi1"], ["mp0", "mp2"]]);
});

test("only a replacement sends force", () => {
  const values = {
    vmid: 100,
    replace: false,
    storage: "",
    name: "a",
    pool: "p",
    unique: false,
    references: true,
    start: false,
    bwlimit: "",
  };
  expect(restoreParams({ subtype: "qemu", volid: "v" }, { ...values, references: false })["guest-only"]).toBe(true);
  expect(restoreParams({ subtype: "qemu", volid: "v" }, values)).toEqual({
    archive: "v",
    vmid: 100,
    name: "a",
    pool: "p",
  });
  expect(restoreParams({ subtype: "lxc", volid: "v" }, { ...values, replace: true })).toEqual({
    ostemplate: "v",
    restore: true,
    vmid: 100,
    hostname: "a",
    force: true,
  });
});

test("a copy gets a free name, and its static addresses are found", () => {
  const guests = ["web", "web-restored", "db.example.org"].map((name) => ({ name }));
  const names = ["web", "db.example.org", "mail", undefined].map((name) => suggestName(name, guests));
  expect(names).toEqual(["web-restored2", "db-restored.example.org", "", ""]);
  const config = { net0: "name=eth0,gw=10.0.0.1,ip=10.0.0.7/24,ip6=dhcp", ipconfig1: "ip6=2001:db8::7/64" };
  expect(staticAddresses(config)).toEqual(["10.0.0.7", "2001:db8::7"]);
});

test("a size is labelled with what it measures", () => {
  expect(["tar.zst", "kopia-ct"].map((format) => sizeKind({ format }))).toEqual(["Stored size", "Disk size"]);
});

test("a verification marks only the backup being verified", () => {
  const task = { node: "n1", subject: "dump:backup/a" };
  const marked = [
    { volid: "dump:backup/a", node: "n1" },
    { volid: "dump:backup/a", node: "n2", shared: true },
    { volid: "dump:backup/a", node: "n2" },
    { volid: "dump:backup/b", node: "n1" },
  ].map((backup) => verifies(task, backup));
  expect(marked).toEqual([true, true, false, false]);
});
