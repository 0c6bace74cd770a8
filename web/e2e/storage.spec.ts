import { createHash } from "node:crypto";

import type { Page } from "@playwright/test";

import { expect, lab, removeGuests, review, rootApi, test } from "./support";

const directory = "/var/lib/e2e-files";
const onN1 = (...command: string[]) => lab("exec", "n1", "--", ...command);
const sha256 = (data: Buffer | string) => createHash("sha256").update(data).digest("hex");
const row = (page: Page, name: string) => page.getByRole("row").filter({ hasText: name });

async function action(page: Page, object: string, name: string) {
  await page.getByRole("button", { name: `Actions for ${object}` }).click();
  await page.getByRole("menuitem", { name, exact: true }).click();
}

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

async function cleanUp() {
  for (const { storage } of await rootApi("get", "/storage"))
    if (storage === "e2e-files" || storage === "e2e-zfs") await rootApi("delete", `/storage/${storage}`);
  await onN1("sh", "-c", `rm -rf ${directory}; zfs destroy tank/e2e 2>/dev/null || true`);
}

test.beforeAll(async () => {
  await cleanUp();
  await onN1("sh", "-c", `mkdir ${directory} && zfs create tank/e2e`);
});
test.afterAll(cleanUp);

test.describe("as root", () => {
  test.use({ user: "root@pam" });

  test("a directory is added, and says why it is inactive on a node", async ({ page }) => {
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

  await action(page, "e2e-zfs", "Edit");
  await dialog.getByLabel("Thin provisioning").uncheck();
  await dialog.getByLabel("Block size").selectOption("16k");
  await dialog.getByRole("button", { name: "Save" }).click();
  await expect(dialog).toBeHidden();
  const saved = await rootApi("get", "/storage/e2e-zfs");
  expect([saved.pool, saved.nodes, saved.blocksize, saved.sparse]).toEqual(["tank/e2e", "n1", "16k", undefined]);

  await action(page, "e2e-zfs", "Disable");
  await dialog.getByRole("button", { name: "Disable" }).click();
  await expect(row(page, "e2e-zfs")).toContainText("Disabled");
  await action(page, "e2e-zfs", "Enable");
  await expect(row(page, "e2e-zfs")).toContainText("Active");
  await action(page, "e2e-zfs", "Remove");
  await expect(dialog).toContainText("The data in tank/e2e stays.");
  await dialog.getByRole("button", { name: "Remove" }).click();
  await expect(row(page, "e2e-zfs")).toHaveCount(0);
  expect(await onN1("zfs", "list", "tank/e2e")).toContain("tank/e2e");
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
    const submit = dialog.getByRole("button", { name: "Upload" });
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
    await submit.click();
    await expect(dialog).toContainText(/\/s, .* left/);
    await review(page, "storage-upload");
    const aborted = page.waitForEvent("requestfailed", (request) => request.url().includes("/upload"));
    await dialog.getByRole("button", { name: "Cancel" }).click();
    await aborted;
    await throttle(-1);

    await open();
    await dialog.getByLabel("Checksum").fill(sha256("something else"));
    await submit.click();
    await expect(dialog.getByLabel("Checksum")).toHaveAttribute("aria-invalid", "true");
    await dialog.getByLabel("Checksum").fill(sha256(buffer));
    await submit.click();
    await expect(row(page, "my_installer.iso")).toContainText("4 MiB");
    expect(await onN1("sha256sum", `${directory}/template/iso/my_installer.iso`)).toContain(sha256(buffer));
    await review(page, "storage-content");

    await action(page, "my_installer.iso", "Delete");
    await dialog.getByRole("button", { name: "Delete" }).click();
    await expect(page.getByText("No files")).toBeVisible();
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
    await rootApi("post", "/nodes/n1/qemu", { vmid, name: "owner", memory: 64, virtio0: "e2e-files:0.0625" });
    try {
      await page.goto("/storage/e2e-files/disks");
      const name = `vm-${vmid}-disk-0.raw`;
      await expect(row(page, name)).toContainText(`owner (${vmid})`);
      await action(page, name, "Delete");
      const dialog = page.getByRole("dialog");
      await dialog.getByRole("textbox").fill(name);
      await dialog.getByRole("button", { name: "Delete" }).click();
      await expect(dialog.getByRole("alert")).toContainText(`in use as virtio0 of guest ${vmid}`);
    } finally {
      await removeGuests(vmid);
    }
  });
});
