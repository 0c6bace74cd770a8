import { expect, type Page } from "@playwright/test";

import { countClicks } from "../support";

/** Live-migrates the guest whose page is open, in three clicks, and waits for the downtime. */
export async function migrate(page: Page, target: string): Promise<void> {
  const clicks = await countClicks(page);
  await page.getByRole("button", { name: "Migrate", exact: true }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByText(target, { exact: true }).click();
  await dialog.getByRole("button", { name: `Migrate to ${target}` }).click();
  await expect(dialog.getByRole("group", { name: "Downtime" })).toHaveText(/\d (ms|s)$/);
  expect(await clicks()).toBe(3);
  await dialog.getByRole("button", { name: "Close", exact: true }).click();
  await expect(page.getByRole("main").getByRole("link", { name: target, exact: true }).first()).toBeVisible();
}
