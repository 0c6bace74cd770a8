import type { Page } from "@playwright/test";
import { createHash } from "node:crypto";

import { expect, lab, removeGuests, review, rootApi, test } from "./support";
import { choose, finish, submit } from "./support/page";

const directory = "/var/lib/e2e-files";
const onN1 = (...command: string[]) => lab("exec", "n1", "--", ...command);
const sha256 = (data: Buffer | string) => createHash("sha256").update(data).digest("hex");
const row = (page: Page, name: string) => page.getByRole("row").filter({ hasText: name });

/** Serves one file on the loopback interface of n1. It prints its port and process ID, and detaches. */
const fileServer = String.raw`
  use IO::Socket::INET;
  my $server = IO::Socket::INET->new(LocalAddr => "127.0.0.1", Listen => 5) or die $!;
  if (my $pid = fork) { print $server->sockport, " $pid"; exit }
  close STDIN; close STDOUT; close STDERR; $SIG{PIPE} = "IGNORE"; alarm 600;
  while (my $client = $server->accept) {
    my $request = <$client>;
    while (<$client>) { last if /^\r$/ }
    print $client "HTTP/1.0 200 OK\r\nContent-Length: 1024\r\n",
      "Content-Disposition: attachment; filename=tiny-1.0.raw\r\n\r\n", $request =~ /^GET/ ? "x" x 1024 : "";
  }`;

const nfsExport = "/srv/nas/e2e-nfs";
const nfsRun = "/run/e2e-nfs";

/** Serves NFS 3 on n1, for QEMU's client: the kernel of a lab often cannot mount NFS. */
const startNfsServer = `
mkdir -p /run/rpcbind /run/ganesha /var/lib/nfs/ganesha ${nfsRun} ${nfsExport} && cd ${nfsRun} || exit
cat >conf <<END
NFS_CORE_PARAM { Protocols = 3; Allow_Set_IO_Flusher_Fail = true; }
NFSV4 { Graceless = true; RecoveryBackend = fs; }
EXPORT {
  Export_Id = 1; Path = ${nfsExport}; Pseudo = ${nfsExport};
  Access_Type = RW; Squash = No_Root_Squash; Sectype = sys; FSAL { Name = VFS; }
}
END
setsid rpcbind -f </dev/null >/dev/null 2>&1 &
echo $! >pids
timeout 60 sh -c 'until rpcinfo -p 127.0.0.1; do sleep 0.1; done' >/dev/null 2>&1 || exit
setsid ganesha.nfsd -F -f ${nfsRun}/conf -L ${nfsRun}/log -p ${nfsRun}/pid </dev/null >/dev/null 2>&1 &
echo $! >>pids
timeout 60 sh -c 'until rpcinfo -t 127.0.0.1 nfs 3; do sleep 0.1; done' >/dev/null 2>&1`;

const stopNfsServer = `[ ! -f ${nfsRun}/pids ] || kill -9 $(cat ${nfsRun}/pids); rm -rf ${nfsRun} ${nfsExport}`;

async function cleanUp() {
  for (const { storage } of await rootApi("get", "/storage"))
    if (["e2e-files", "e2e-zfs", "e2e-nfs", "e2e-lvm", "e2e-thin"].includes(storage))
      await rootApi("delete", `/storage/${storage}`);
  await onN1("sh", "-c", `${stopNfsServer}; rm -rf ${directory}; zfs destroy tank/e2e 2>/dev/null || true`);
}

test.beforeAll(async () => {
  await cleanUp();
  await onN1("sh", "-c", `mkdir ${directory} && zfs create tank/e2e`);
});
test.afterAll(cleanUp);

test.describe("as root", () => {
  test.use({ user: "root@pam" });

  test("a directory is added, and shows why it is inactive on a node", async ({ page }) => {
    await page.goto("/storage");
    await page.getByRole("button", { name: "Add storage" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Name").fill("nas");
    await dialog.getByLabel("Type").selectOption("dir");
    await dialog.getByLabel("Path").fill(directory);
    for (const name of ["ISO images", "Cloud images", "Snippets", "n1", "n2"]) await dialog.getByLabel(name).check();
    await dialog.getByRole("button", { name: "Add" }).click();
    await expect(dialog.getByLabel("Name")).toHaveAttribute("aria-invalid", "true");
    await dialog.getByLabel("Name").fill("e2e-files");
    await review(page, "storage-add");
    await dialog.getByRole("button", { name: "Add" }).click();
    await expect(row(page, "e2e-files")).toContainText("Active on 1 of 2");
    await expect(row(page, "e2e-files")).toContainText(new RegExp(`n2: .*${directory}`));
    await review(page, "storage-list");

    await page.getByRole("link", { name: "e2e-files" }).last().click();
    await expect(page.getByRole("figure", { name: "Usage on n1" })).toBeVisible();
    await review(page, "storage-summary");
    await page.getByRole("combobox", { name: "Node" }).selectOption("n2");
    await page.getByRole("link", { name: "ISO images" }).click();
    await expect(page.getByText("The storage is inactive on n2")).toBeVisible();
  });

  test("an NFS export is found, added and edited", async ({ page }) => {
    await onN1("sh", "-c", startNfsServer);
    await page.goto("/storage");
    await page.getByRole("button", { name: "Add storage" }).click();
    const dialog = page.getByRole("dialog");
    await submit(page, "Add", { Name: "e2e-nfs", Type: "nfs", "NFS client": "qemu" });
    await expect(dialog.getByText("This field is required.")).toHaveCount(2);
    await dialog.getByLabel("Server").fill("10.10.1.1");
    await dialog.getByRole("combobox", { name: "Export" }).click();
    await page.getByRole("option", { name: nfsExport }).click();
    await review(page, "storage-add-nfs");
    await finish(page, "Add");
    await expect(row(page, "e2e-nfs").getByText("Active", { exact: true })).toBeVisible();

    await choose(page, "e2e-nfs", "Edit");
    await dialog.getByLabel("ISO images").check();
    await finish(page, "Save");
    expect(await rootApi("get", "/storage/e2e-nfs")).toMatchObject({
      type: "nfs",
      server: "10.10.1.1",
      export: nfsExport,
      client: "qemu",
      content: "images,iso,rootdir",
    });
    await rootApi("delete", "/storage/e2e-nfs");
  });
});

test("a ZFS dataset is found, added, edited, disabled and removed", async ({ page }) => {
  await page.goto("/storage");
  await page.getByRole("button", { name: "Add storage" }).click();
  const dialog = page.getByRole("dialog");
  await expect(dialog.getByRole("option", { name: "NFS (root@pam only)" })).toBeDisabled();
  await dialog.getByLabel("Name").fill("e2e-zfs");
  await dialog.getByLabel("n1", { exact: true }).check();
  await dialog.getByLabel("Pool or dataset").click();
  await page.getByRole("option", { name: "tank/e2e" }).click();
  await dialog.getByRole("button", { name: "Add" }).click();
  await expect(row(page, "e2e-zfs")).toContainText("Active");

  await choose(page, "e2e-zfs", "Edit");
  await dialog.getByLabel("Thin provisioning").uncheck();
  await dialog.getByLabel("Block size").selectOption("16k");
  await dialog.getByRole("button", { name: "Save" }).click();
  await expect(dialog).toBeHidden();
  const saved = await rootApi("get", "/storage/e2e-zfs");
  expect([saved.pool, saved.nodes, saved.blocksize, saved.sparse]).toEqual(["tank/e2e", "n1", "16k", undefined]);

  await choose(page, "e2e-zfs", "Disable");
  await dialog.getByRole("button", { name: "Disable" }).click();
  await expect(row(page, "e2e-zfs")).toContainText("Disabled");
  await choose(page, "e2e-zfs", "Enable");
  await expect(row(page, "e2e-zfs")).toContainText("Active");
  await choose(page, "e2e-zfs", "Remove");
  await expect(dialog).toContainText("The data in tank/e2e stays.");
  await dialog.getByRole("button", { name: "Remove" }).click();
  await expect(row(page, "e2e-zfs")).toHaveCount(0);
  expect(await onN1("zfs", "list", "tank/e2e")).toContain("tank/e2e");
});

// Lab nodes have no device-mapper. A node checks only its own storages, so n1 accepts one that is restricted to n2.
for (const [storage, type, fields, stored] of [
  ["e2e-lvm", "lvm", { "Volume group": "e2e" }, { vgname: "e2e", saferemove: 1 }],
  [
    "e2e-thin",
    "lvmthin",
    { "Volume group": "e2e-thin", "Thin pool": "data" },
    { vgname: "e2e-thin", thinpool: "data" },
  ],
] as const) {
  test(`a storage of type ${type} is refused for a node that lacks it, and added for another`, async ({ page }) => {
    await page.goto("/storage");
    await page.getByRole("button", { name: "Add storage" }).click();
    const dialog = page.getByRole("dialog");
    await submit(page, "Add", { Name: storage, Type: type, ...fields });
    await expect(dialog.getByRole("alert")).toContainText(`${storage} is not available`);
    await review(page, `storage-add-${type}`);
    await dialog.getByLabel("n2", { exact: true }).check();
    await finish(page, "Add");
    await expect(row(page, storage)).toContainText("Inactive");
    expect(await rootApi("get", `/storage/${storage}`)).toMatchObject({
      type,
      nodes: "n2",
      content: "images,rootdir",
      ...stored,
    });
    await rootApi("delete", `/storage/${storage}`);
  });
}

// ceph.spec.ts covers adding a working RBD storage.
test("an RBD storage is refused without Ceph, and keeps its input", async ({ page }) => {
  await page.goto("/storage");
  await page.getByRole("button", { name: "Add storage" }).click();
  const dialog = page.getByRole("dialog");
  await submit(page, "Add", { Name: "e2e-rbd", Type: "rbd", Pool: "vms" });
  await expect(dialog.getByText(/Ceph, which is not set up/)).toBeVisible();
  await expect(dialog.getByRole("combobox", { name: "Pool" })).toHaveValue("vms");
  await review(page, "storage-add-no-ceph");
});

test.describe("content", () => {
  test.beforeAll(async () => {
    if ((await rootApi("get", "/storage")).some(({ storage }) => storage === "e2e-files")) return;
    const content = "images,iso,import,snippets";
    await rootApi("post", "/storage", { storage: "e2e-files", type: "dir", path: directory, nodes: "n1", content });
  });

  test("an upload shows its progress, can be canceled, and verifies its checksum", async ({ page, context }) => {
    const buffer = Buffer.alloc(4 << 20, "iso");
    const file = { name: "my installer.iso", mimeType: "application/octet-stream", buffer };
    const dialog = page.getByRole("dialog");
    const upload = dialog.getByRole("button", { name: "Upload" });
    const open = async () => {
      await page.getByRole("button", { name: "Upload", exact: true }).click();
      await dialog.getByLabel("File", { exact: true }).setInputFiles(file);
    };
    const network = await context.newCDPSession(page);
    const throttle = (uploadThroughput: number) =>
      network.send("Network.emulateNetworkConditions", {
        offline: false,
        latency: 0,
        downloadThroughput: -1,
        uploadThroughput,
      });

    await page.goto("/storage/e2e-files/iso");
    await open();
    await network.send("Network.enable");
    await throttle(20_000);
    await upload.click();
    await expect(dialog).toContainText(/\/s, .* left/);
    await review(page, "storage-upload");
    const aborted = page.waitForEvent("requestfailed", (request) => request.url().includes("/upload"));
    await dialog.getByRole("button", { name: "Cancel" }).click();
    await aborted;
    await expect(page.getByRole("alert")).toHaveCount(0);
    await throttle(-1);

    await open();
    await dialog.getByLabel("Checksum").fill(sha256("something else"));
    await upload.click();
    await expect(dialog.getByLabel("Checksum")).toHaveAttribute("aria-invalid", "true");
    await dialog.getByLabel("Checksum").fill(sha256(buffer));
    await upload.click();
    await expect(row(page, "my_installer.iso")).toContainText("4 MiB");
    expect(await onN1("sha256sum", `${directory}/template/iso/my_installer.iso`)).toContain(sha256(buffer));
    await review(page, "storage-content");

    const guest = { vmid: 790, name: "installs", ide2: "e2e-files:iso/my_installer.iso,media=cdrom" };
    await rootApi("post", "/nodes/n1/qemu", guest);
    try {
      await choose(page, "my_installer.iso", "Delete");
      await expect(dialog.getByRole("listitem")).toHaveText("790 (installs)");
      await review(page, "storage-delete-used");
      await dialog.getByRole("button", { name: "Delete" }).click();
      await expect(page.getByText("No files")).toBeVisible();
    } finally {
      await removeGuests(790);
    }
  });

  test("a dropped snippet is uploaded", async ({ page }) => {
    await page.goto("/storage/e2e-files/snippets");
    const dataTransfer = await page.evaluateHandle(() => {
      const transfer = new DataTransfer();
      transfer.items.add(new File(["#cloud-config\n"], "user.yaml"));
      return transfer;
    });
    await page.getByText("No files").dispatchEvent("drop", { dataTransfer });
    await page.getByRole("dialog").getByRole("button", { name: "Upload" }).click();
    await expect(row(page, "user.yaml")).toContainText("14 B");
    expect(await onN1("stat", "-c", "%a", `${directory}/snippets/user.yaml`)).toBe("600\n");
  });

  test("a download takes its name from the server", async ({ page }) => {
    const [port, pid] = (await onN1("perl", "-e", fileServer)).split(" ");
    try {
      await page.goto("/storage/e2e-files/cloud-images");
      await page.getByRole("button", { name: "Download from URL" }).click();
      const dialog = page.getByRole("dialog");
      await dialog.getByLabel("URL").fill(`http://127.0.0.1:${port}/latest`);
      await dialog.getByLabel("Checksum").fill(sha256("x".repeat(1024)));
      await expect(dialog.getByLabel("File name")).toHaveValue("tiny-1.0.raw");
      await expect(dialog).toContainText("Size: 1 KiB");
      await review(page, "storage-download");
      await dialog.getByRole("button", { name: "Download" }).click();
      await expect(row(page, "tiny-1.0.raw")).toContainText("1 KiB");
    } finally {
      await onN1("sh", "-c", `kill ${pid}`);
    }
  });

  test("disks are listed with their guest, and a disk in use is not deleted", async ({ page }) => {
    const vmid = 800;
    const virtio0 = "e2e-files:0.0625,format=raw";
    await rootApi("post", "/nodes/n1/qemu", { vmid, name: "owner", memory: 64, virtio0 });
    try {
      await page.goto("/storage/e2e-files/disks");
      const name = `vm-${vmid}-disk-0.raw`;
      await expect(row(page, name)).toContainText(`owner (${vmid})`);
      await choose(page, name, "Delete");
      const dialog = page.getByRole("dialog");
      await dialog.getByRole("textbox").fill(name);
      await dialog.getByRole("button", { name: "Delete" }).click();
      await expect(dialog.getByRole("alert")).toContainText(`in use as virtio0 of guest ${vmid}`);
    } finally {
      await removeGuests(vmid);
    }
  });
});
