import { expect, review, test } from "./support";

test("a node shows its store, and refuses an address that it does not have", async ({ page }) => {
  await page.goto("/nodes/n2");
  await expect(page.getByRole("heading", { name: "Configuration store" })).toBeVisible();
  await expect(page.getByRole("main").getByText("Healthy", { exact: true })).toBeVisible();
  await page.goto("/nodes/n2/network");
  await page.getByRole("button", { name: "Change addresses" }).click();
  const dialog = page.getByRole("dialog", { name: "Change the addresses of n2" });
  await expect(dialog.getByLabel("Cluster address")).toHaveValue("10.10.2.2");
  await dialog.getByLabel("Management address").fill("10.10.1.22");
  await dialog.getByRole("button", { name: "Change addresses" }).click();
  await expect(dialog).toContainText("interface of node n2 has the address 10.10.1.22");
  await review(page, "node-addresses");
});
