import type { Locator, Page } from "@playwright/test";

import { countClicks, expect } from "../support";

/** The row of the job to a node, on a guest's Replication tab. */
export function jobRow(page: Page, target: string): Locator {
  return page
    .getByRole("table", { name: "Replication jobs" })
    .getByRole("row")
    .filter({ has: page.locator("td:nth-child(3)").getByRole("link", { name: target, exact: true }) });
}

/** Selects a schedule in the replication job dialog. */
export async function chooseSchedule(dialog: Locator, label: string): Promise<void> {
  await dialog.getByRole("switch", { name: "Synchronous replication" }).uncheck();
  await dialog.getByLabel("Schedule").selectOption({ label });
}

/**
 * Adds a job from a guest's Replication tab, and returns the number of clicks. The schedule is the label of a
 * preset, such as "Every 30 seconds". Without one, the job is synchronous.
 */
export async function addReplication(page: Page, vmid: number, target: string, schedule?: string): Promise<number> {
  await page.goto(`/guests/${vmid}/replication`);
  const add = page.getByRole("button", { name: "Add job" });
  await expect(add).toBeVisible();
  const clicks = await countClicks(page);
  await add.click();
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("radio", { name: target, exact: true }).click();
  if (schedule) await chooseSchedule(dialog, schedule);
  await dialog.getByRole("button", { name: "Create" }).click();
  await expect(dialog).toBeHidden();
  return clicks();
}

/** Opens the guest's Replication tab and waits until the target has a replica. */
export async function waitForSync(page: Page, vmid: number, target: string): Promise<void> {
  await page.goto(`/guests/${vmid}/replication`);
  await expect(jobRow(page, target)).toContainText(/Synced|In sync/);
}
