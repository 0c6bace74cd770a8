import { expect, test } from "vitest";

import { checksumParams, nameError, suggestName } from "./files";
import { createParams, formValues, updateParams } from "./storageForm";
import { contentsOf, listOf } from "./storages";

test("a new storage gets only the options of its type", () => {
  const values = { ...formValues(), storage: "tank", pool: "tank/vms", path: "/mnt", content: ["iso", "rootdir"] };
  expect(createParams(values)).toEqual({
    storage: "tank",
    type: "zfspool",
    pool: "tank/vms",
    sparse: "1",
    content: "rootdir",
  });
});

test("an edit sends only changes, and keeps content types that the form does not show", () => {
  const config = { storage: "nas", type: "dir", path: "/mnt", content: "images,future", nodes: "n1", digest: "d" };
  const values = formValues(config);
  expect(updateParams(config, { ...values, content: [...values.content, "iso"], nodes: [] })).toEqual({
    content: "future,images,iso",
    delete: "nodes",
    digest: "d",
  });
});

test("a repository gets the options of its backend, and an edit keeps its secrets", () => {
  const entered = {
    type: "kopia",
    backend: "sftp",
    server: "h",
    sshUser: "u",
    path: "/b",
    bucket: "b",
    password: " p ",
  };
  expect(createParams({ ...formValues(), storage: "vault", ...entered, "prune-backups": "keep-last=2" })).toEqual({
    storage: "vault",
    type: "kopia",
    backend: "sftp",
    server: "h",
    username: "u",
    path: "/b",
    password: " p ",
    content: "backup",
    "prune-backups": "keep-last=2",
  });
  const config = { storage: "vault", type: "kopia", backend: "s3", content: "backup", "prune-backups": "keep-last=2" };
  expect(updateParams(config, { ...formValues(config), tls: false, "prune-backups": "" })).toEqual({
    tls: "0",
    delete: "prune-backups",
  });
  expect(updateParams(config, { ...formValues(config), "new-password": " n " })).toEqual({ "new-password": " n " });
});

test("container volumes share the list of disks, and templates need a file system", () => {
  const content = "vztmpl,rootdir";
  expect(contentsOf({ type: "dir", content }).map(listOf)).toEqual(["images", "vztmpl"]);
  expect(contentsOf({ type: "rbd", content })).toEqual(["rootdir"]);
  expect(nameError("debian.tar.zst", "vztmpl")).toBeNull();
  expect(nameError("debian.zst", "vztmpl")).toContain(".tar.zst");
});

test("the length of a checksum selects its algorithm", () => {
  const checksum = "a".repeat(64);
  for (const text of [checksum, `sha256:${checksum}`, ` ${checksum}  debian.iso`])
    expect(checksumParams(text)).toEqual({ checksum, "checksum-algorithm": "sha256" });
  expect(checksumParams("abc")).toEqual({});
});

test("a suggested name is valid", () => {
  expect(suggestName(".my image (1).iso")).toBe("my_image_1.iso");
  expect(nameError("my_image_1.iso", "iso")).toBeNull();
  expect(nameError("my_image_1.iso", "import")).toContain(".qcow2");
});
