import type { Page } from "@playwright/test";

import { expect, rootApi, sauh } from "../support";

/** Creating all daemons takes about a minute on an idle lab, and several on a busy one. */
const setupTimeoutMs = 300_000;

/** Fills in the setup form at /ceph/setup: the last unused disk of each node, and the name of the storage. */
export async function fillCephSetup(page: Page, storage: string): Promise<void> {
  for (const node of ["n1", "n2", "n3"])
    await page
      .getByRole("group", { name: `Unused disks of ${node}` })
      .getByRole("checkbox")
      .last()
      .check();
  await page.getByLabel("Pool name").fill(storage);
}

export async function expectCephReady(page: Page): Promise<void> {
  const outcome = page.getByText("Ceph is ready").or(page.getByRole("alert").filter({ hasText: "setup has stopped" }));
  await expect(outcome).toBeVisible({ timeout: setupTimeoutMs });
  expect(await outcome.textContent()).toBe("Ceph is ready");
}

/** Sets up Ceph and a storage in a lab without Ceph. The browser must be logged in as root@pam, who may create OSDs. */
export async function setUpCeph(page: Page, storage = "rbd"): Promise<void> {
  await page.goto("/ceph");
  await page.getByRole("link", { name: "Set up Ceph" }).click();
  await fillCephSetup(page, storage);
  await page.getByRole("button", { name: "Review" }).click();
  await page.getByRole("button", { name: "Start setup" }).click();
  await expectCephReady(page);
}

/** Removes Ceph, its storages and its fence method from the lab. No guest may use them. */
export async function removeCeph(): Promise<void> {
  for (const { storage, type } of await rootApi("get", "/storage"))
    if (type === "rbd") await sauh("storage", "remove", storage);
  if ((await sauh("ha", "fence", "list")).includes("blocklist")) await sauh("ha", "fence", "remove", "blocklist");
  await sauh("ceph", "purge", "--destroy-all-data");
}
