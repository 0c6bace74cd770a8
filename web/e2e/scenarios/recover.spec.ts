import { statSync } from "node:fs";

import { expect, lab, logIn, review, sauh, test } from "../support";
import { choose, finish, submit } from "../support/page";

test.use({ user: "root@pam" });

test("root downloads a backup, recovers the cluster, removes a lost node and restores its guest", async ({
  page,
  context,
}) => {
  await sauh("vm", "create", "200", "--node", "n2", "--name", "db", "--memory", "64", "--virtio0", "nas:0.01");
  await page.goto("/settings");
  const backups = page.getByRole("region", { name: "Configuration backups" });
  await expect(backups).toContainText(/\d{8}T\d{6}Z/);
  const download = page.waitForEvent("download");
  await backups.getByRole("button", { name: "Download backup" }).click();
  expect((await download).suggestedFilename()).toMatch(/^sauh-.*\.gz$/);
  expect(statSync(await (await download).path()).size).toBeGreaterThan(1000);
  await review(page, "recover-backups");

  await lab("power", "n2", "off");
  await lab("power", "n3", "off");
  const banner = page.getByRole("alert").filter({ hasText: "cannot reach a majority" });
  await expect(banner).toBeVisible();
  await context.clearCookies();
  await logIn(context, "root@pam");
  await page.goto("/nodes");

  await banner.getByRole("button", { name: "Recover cluster" }).click();
  const dialog = page.getByRole("dialog");
  await expect(dialog).toContainText("n2, n3");
  await expect(dialog.getByRole("alert")).toHaveCount(0);
  await expect(dialog.getByRole("button", { name: "Recover cluster" })).toBeDisabled();
  await review(page, "recover-dialog");
  const cluster = /Recover cluster (\S+) on/.exec(await dialog.innerText())?.[1] ?? "";
  await finish(page, "Recover cluster", { [`Type ${cluster} to confirm`]: cluster });
  await expect(banner).toHaveCount(0);
  await expect(page.getByRole("row", { name: /n2/ })).toContainText("Must join again");

  await page.goto("/nodes/n2");
  await page.getByRole("button", { name: "Remove from cluster" }).click();
  await expect(dialog).toContainText("200 (db)");
  await submit(page, "Remove", { "Type n2 to confirm": "n2" });
  await expect(page.getByRole("heading", { name: "Log in to Sauh" })).toBeVisible();
  await logIn(context, "root@pam");
  await page.goto("/guests");
  await expect(page.getByRole("table", { name: "Orphaned guests" })).toContainText("nas:200/vm-200-disk-0");
  await review(page, "recover-orphans");
  await choose(page, "200 (db)", "Restore");
  // The BMC of n2 has confirmed that it is off, so the dialog does not ask.
  await expect(dialog.getByLabel("Accept the loss of data")).toBeVisible();
  await expect(dialog.getByLabel("is powered off or reinstalled")).toHaveCount(0);
  await finish(page, "Restore");
  await expect(page.getByRole("table", { name: "Orphaned guests" })).toHaveCount(0);
  await sauh("vm", "start", "200");
});
