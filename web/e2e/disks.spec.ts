// Uses the second spare disk of each node, and leaves it empty.
import type { Page } from "@playwright/test";

import { expect, logIn, review, rootApi, sauh, test } from "./support";
import { choose, submit } from "./support/page";

const nodes = ["n1", "n2", "n3"];
const disk = "/dev/disk2";
const name = "e2edisks";

async function cleanUp(): Promise<void> {
  const all = { "cleanup-config": 1, "cleanup-disks": 1 };
  for (const node of nodes) {
    const base = `/nodes/${node}/disks`;
    const { used, gpt } = (await rootApi("get", `${base}/list`)).find(({ devpath }) => devpath === disk);
    if (!used && !gpt) continue;
    if (used === "ZFS") {
      for (const { volid } of await rootApi("get", `/nodes/${node}/storage/${name}/content`))
        await sauh("storage", "free", volid, "--node", node);
      await rootApi("delete", `${base}/zfs/${name}`, all);
    } else if (used) await rootApi("delete", `${base}/directory/${name}`, all);
    else await rootApi("put", `${base}/wipedisk`, { disk });
  }
}

test.beforeAll(cleanUp);
test.afterAll(cleanUp);

const row = (page: Page, table: string, text: string) =>
  page.getByRole("table", { name: table }).getByRole("row").filter({ hasText: text });

test("one dialog creates a ZFS storage on all nodes, and a pool in use is protected", async ({ page }) => {
  await page.goto("/nodes/n1/disks");
  await expect(row(page, "Physical disks", disk)).toContainText("Unused");
  await page.getByRole("button", { name: "Create ZFS pool" }).click();
  const dialog = page.getByRole("dialog");
  const create = dialog.getByRole("button", { name: "Create" });
  for (const node of nodes)
    await dialog
      .getByRole("group", { name: `Disks on ${node}` })
      .getByLabel(disk)
      .check();

  await dialog.getByLabel("Name", { exact: true }).fill("etc");
  await dialog.getByLabel("RAID level").selectOption("mirror");
  await create.click();
  await expect(dialog.getByText("Select at least 2 disks")).toHaveCount(3);
  await dialog.getByLabel("RAID level").selectOption("single");
  await create.click();
  await expect(dialog.getByLabel("Name", { exact: true })).toHaveAccessibleDescription(/mount point \/etc exists/);
  await dialog.getByLabel("Name", { exact: true }).fill(name);
  await review(page, "disks-create-zfs");
  await create.click();
  await expect(page.getByText(`Created ${name} on n1, n2, n3`).last()).toBeVisible({ timeout: 30_000 });
  await expect(dialog).toBeHidden();
  await expect(row(page, "ZFS pools", name)).toContainText("Online");
  await expect(row(page, "Physical disks", disk)).toContainText("ZFS");
  expect((await rootApi("get", `/storage/${name}`)).nodes).toBe("n1,n2,n3");
  await review(page, "disks");

  await choose(page, name, "Health and devices");
  await expect(row(page, "Devices", "lab-n1-disk2")).toContainText("Online");
  await review(page, "disks-zfs-status");
  await page.keyboard.press("Escape");

  const volume = (await sauh("storage", "alloc", name, "500", "8M")).trim();
  await choose(page, name, "Destroy");
  await submit(page, "Destroy", { [`Type ${name} to confirm`]: name });
  await expect(dialog.getByRole("alert")).toContainText("still holds volumes");
  await review(page, "disks-destroy");
  await sauh("storage", "free", volume);
  await submit(page, "Destroy", { [`Type ${name} to confirm`]: name });
  await expect(dialog).toBeHidden();
  await expect(row(page, "Physical disks", disk)).toContainText("Unused");
  expect((await rootApi("get", `/storage/${name}`)).nodes).toBe("n2,n3");
  await cleanUp();
});

test("root initializes and wipes a disk, and creates a directory on it", async ({ page, context }) => {
  await logIn(context, "root@pam");
  await page.goto("/nodes/n2/disks");
  const dialog = page.getByRole("dialog");
  const diskRow = row(page, "Physical disks", disk);

  await choose(page, disk, "SMART report");
  await expect(dialog).toContainText("does not report its health");
  await review(page, "disks-smart");
  await page.keyboard.press("Escape");

  await choose(page, disk, "Initialize with GPT");
  await dialog.getByRole("button", { name: "Initialize" }).click();
  await expect(diskRow).toContainText("Unused, GPT");
  await choose(page, disk, "Wipe");
  await dialog.getByLabel(`Type ${disk} to confirm`).fill(disk);
  await dialog.getByRole("button", { name: "Wipe" }).click();
  await expect(diskRow).not.toContainText("GPT");

  await page.getByRole("button", { name: "Create directory" }).click();
  await dialog.getByLabel("Name", { exact: true }).fill(name);
  await dialog.getByLabel("Disk on n2").selectOption(disk);
  await review(page, "disks-create-directory");
  await dialog.getByRole("button", { name: "Create" }).click();
  await expect(row(page, "Directories", name)).toContainText(`/mnt/pve/${name}`);
  await expect(diskRow).toContainText("ext4, mounted");
  expect((await rootApi("get", `/nodes/n2/storage/${name}/status`)).active).toBe(1);

  await choose(page, name, "Destroy");
  await submit(page, "Destroy", { [`Type ${name} to confirm`]: name });
  await expect(diskRow).toContainText("Unused");
  expect((await rootApi("get", "/storage")).map(({ storage }) => storage)).not.toContain(name);
});
