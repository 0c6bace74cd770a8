import { fillCreateDialog } from "../steps/create";
import { expect, lab, review, test } from "../support";
import { dialog } from "../support/page";

test.use({ user: "root@pam" });

test("a machine joins as a witness, and is not offered for guests", async ({ page }) => {
  await lab("exec", "n3", "--", "sauh", "cluster", "leave", "--yes");
  await page.goto("/nodes");
  await expect(page.getByRole("row", { name: /Voter/ })).toHaveCount(2);
  await page.getByRole("button", { name: "Add node" }).click();
  await dialog(page).getByLabel("Join as a witness").check();
  await dialog(page).getByRole("button", { name: "Create join key" }).click();
  await dialog(page).getByText("Use the command line instead").click();
  const command = dialog(page).getByText(/sauh witness join -$/);
  await expect(command).toBeVisible();
  await review(page, "witness-add");
  await lab("exec", "n3", "--", "sh", "-c", await command.innerText());
  await dialog(page).getByRole("button", { name: "Done" }).click();
  await expect(page.getByRole("row", { name: /n3.*Online.*Witness/ })).toBeVisible();
  await review(page, "witness-nodes");

  await page.getByRole("main").getByRole("link", { name: "n3", exact: true }).click();
  await expect(page.getByRole("heading", { name: "Configuration store" })).toBeVisible();
  await review(page, "witness-summary");
  await page.goto("/");
  await expect(page.getByRole("region", { name: "Node n3" })).toContainText("Witness");
  await expect(page.getByRole("group", { name: "Quorum" })).toContainText("3 of 3 votes");
  await page.getByRole("button", { name: "Show storages" }).click();
  await expect(page.getByRole("navigation", { name: "Resources" }).getByRole("link", { name: "nas" })).toHaveCount(2);
  await review(page, "witness-overview");

  const create = await fillCreateDialog(page, {});
  const offered = create.getByLabel("Node", { exact: true });
  await expect(offered).toContainText("n2");
  await expect(offered).not.toContainText("n3");
});
