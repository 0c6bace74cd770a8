import { statSync } from "node:fs";

import { expect, lab, logIn, review, test } from "../support";
import { finish } from "../support/page";

test.use({ user: "root@pam" });

test("root downloads a backup, and recovers the cluster after two nodes are lost", async ({ page, context }) => {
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
});
