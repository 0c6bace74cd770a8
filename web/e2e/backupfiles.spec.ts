import { readFile } from "node:fs/promises";

import type { Page } from "@playwright/test";

import { expect, lab, logIn, review, rootApi, test } from "./support";
import { dialog, pressMenuItem } from "./support/page";

const storage = "e2e-files";
const directory = `/var/lib/${storage}`;
const name = "<img src=x> & co.txt";

async function cleanUp() {
  if ((await rootApi("get", "/storage")).some((one) => one.storage === storage))
    await rootApi("delete", `/storage/${storage}`);
  await lab("exec", "n1", "--", "rm", "-rf", directory);
}

async function browse(page: Page, guest: string) {
  await page.goto(`/storage/${storage}/backups`);
  await page.getByRole("main").getByRole("row").filter({ hasText: guest }).getByRole("button").press("Enter");
  await pressMenuItem(page, "Browse files");
}

test.beforeAll(async () => {
  await cleanUp();
  const archives = `mkdir -p ${directory}/dump ${directory}/tree; cd ${directory}/tree; mkdir -p etc/vzdump srv/www
    echo arch: amd64 >etc/vzdump/pct.conf; printf saved >"srv/$0"; ln -s /etc/passwd srv/link
    tar -cf ../dump/vzdump-lxc-862-2026_01_02-03_04_05.tar ./etc/vzdump/pct.conf ./srv
    touch ../dump/vzdump-qemu-863-2026_01_02-03_04_05.vma`;
  await lab("exec", "n1", "--", "sh", "-ec", archives, name);
  await rootApi("post", "/storage", { storage, type: "dir", path: directory, content: "backup", nodes: "n1" });
});
test.afterAll(cleanUp);

test("files are downloaded from a container's archive, but not from a VM's", async ({ page, context }) => {
  await logIn(context, "root@pam");
  await browse(page, "CT 862");
  await dialog(page).getByRole("button", { name: "srv", exact: true }).press("Enter");
  const file = page.waitForEvent("download");
  await dialog(page).getByRole("link", { name }).press("Enter");
  expect(await readFile(await (await file).path(), "utf8")).toBe("saved");
  await review(page, "backup-files");

  const zip = page.waitForEvent("download");
  await dialog(page).getByRole("link", { name: "Download as .zip" }).press("Enter");
  expect([(await zip).suggestedFilename(), await (await zip).failure()]).toEqual(["srv.zip", null]);
  await dialog(page).getByRole("button", { name: "All files" }).press("Enter");
  await expect(dialog(page).getByRole("link", { name })).toHaveCount(0);

  await browse(page, "VM 863");
  await expect(dialog(page)).toContainText("restore it to a new VM");
});
