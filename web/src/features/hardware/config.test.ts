import { expect, test } from "vitest";

import { difference, driveKind, driveSize, freeSlot, read, write } from "./config";

test("a changed property keeps the others", () => {
  const config = { net0: "virtio=BC:24:11:00:00:01,bridge=vmbr0,trunks=2;3", scsi0: "nas:1/a.raw,serial=x,size=1G" };
  write(config, "net0:model", "e1000");
  write(config, "scsi0:cache", "writeback");
  expect(config).toEqual({
    net0: "e1000=BC:24:11:00:00:01,bridge=vmbr0,trunks=2;3",
    scsi0: "nas:1/a.raw,serial=x,size=1G,cache=writeback",
  });
});

test("a default property is read with or without its name", () => {
  expect(read({ cpu: "host,flags=+aes" }, "cpu:cputype")).toBe("host");
  expect(read({ cpu: "flags=+aes,cputype=max" }, "cpu:cputype")).toBe("max");
});

test("a key without properties is deleted", () => {
  const before = { startup: "order=1", cores: "1", name: "web" };
  const after = { ...before, cores: "2" };
  write(after, "startup:order", "");
  expect(difference(before, after)).toEqual({ cores: "2", delete: "startup" });
});

test("drives are classified by kind", () => {
  const config = {
    ide0: "nas:iso/cloudinit.iso,media=cdrom",
    ide1: "nas:100/vm-100-cloudinit.raw,media=cdrom",
    ide3: "tank:vm-100-disk-0,size=1536M",
  };
  expect(Object.keys(config).map((key) => driveKind(config, key))).toEqual(["cdrom", "cloudinit", "disk"]);
  expect(driveSize(config, "ide3")).toBe(1.5 * 1024 ** 3);
  expect(freeSlot(config, "ide")).toBe("ide2");
});
