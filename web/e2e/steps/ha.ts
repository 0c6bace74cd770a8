import { expect, type Page } from "@playwright/test";

/** Enables HA with the defaults, on the guest's page. It takes two clicks, and keeps the guest's state. */
export async function enableHa(page: Page): Promise<void> {
  const button = page.getByRole("main").getByRole("button", { name: "Enable HA" });
  await button.first().click();
  const dialog = page.getByRole("dialog", { name: /^Enable HA for / });
  await dialog.getByRole("button", { name: "Enable HA" }).click();
  await expect(dialog).toBeHidden();
  await expect(button).toHaveCount(0);
}

/** Opens the guest's HA tab, and waits until HA reports a status such as "Started". */
export async function expectHaStatus(page: Page, vmid: number, status: string): Promise<void> {
  await page.goto(`/guests/${vmid}/ha`);
  await expect(page.getByRole("region", { name: "State" }).getByText(status, { exact: true })).toBeVisible();
}
