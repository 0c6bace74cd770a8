import { expect, lab, review, rootApi, test } from "../support";
import { dialog, finish } from "../support/page";

const cluster = process.env.SAUH_CLUSTER_URL ?? "https://127.0.0.1:8009";

test("a page at the cluster address follows the reboot of every node, and survives a power loss", async ({ page }) => {
  test.setTimeout(900_000);
  // The lab's addresses share a host name, so the login carries over.
  await page.goto(`${cluster}/nodes`);
  await page.getByRole("button", { name: "Update cluster" }).click();
  await dialog(page).getByLabel("Only reboot the nodes").check();
  await expect(dialog(page).getByRole("row", { name: /probe-dir/ })).toContainText("Migrates away and back");
  await review(page, "update-plan");
  await finish(page, "Start update");
  await expect(page.getByRole("region", { name: "Update in progress" })).toBeVisible();
  await review(page, "update-running");
  const last = page.getByRole("region", { name: "Last update" });
  await expect(last.getByText("Rebooted")).toHaveCount(3, { timeout: 600_000 });
  await review(page, "update-done");

  const { holder } = await rootApi("get", "/sauh/cluster/address");
  await lab("power", holder, "off");
  const row = page.getByRole("table", { name: "Nodes" }).getByRole("row", { name: new RegExp(holder) });
  await expect(row).toContainText("Offline", { timeout: 120_000 });
  await expect(page.getByRole("alert").filter({ hasText: "does not respond" })).toHaveCount(0);
});
