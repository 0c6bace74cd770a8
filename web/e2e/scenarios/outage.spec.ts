import { expect, lab, review, test } from "../support";
import { submit } from "../support/page";

test("the UI survives the failure of its own node, and stays readable without quorum", async ({ page }) => {
  await page.goto("/guests/100");
  await expect(page.getByRole("region", { name: "Details" })).toContainText("n1");

  await lab("power", "n1", "off");
  const alert = page.getByRole("alert").filter({ hasText: "Node n1 does not respond" });
  await expect(alert).toContainText(/The data on this page is \d+ s old/);
  await expect(page.getByRole("heading", { name: "probe-dir" })).toBeVisible();
  const online = page.getByRole("navigation", { name: "Resources" }).getByRole("img", { name: "Online" }).first();
  const tones = await online.evaluate((dot) =>
    ["--tone", "--neutral"].map((name) => getComputedStyle(dot).getPropertyValue(name)),
  );
  expect(tones[0]).toBe(tones[1]);
  await review(page, "outage-own-node");

  // The lab's nodes share a host name, so the login carries over.
  await alert.getByRole("link", { name: "Open n2" }).click();
  await expect(page).toHaveURL(/\/guests\/100$/);
  await expect(page.getByRole("region", { name: "Details" })).toContainText(/n[23].*Started/);
  await expect(page.locator("h1 + span")).toHaveText("Running");
  await page.getByRole("link", { name: "Overview" }).click();
  await expect(page.getByRole("main")).toContainText("Offline");
  await review(page, "outage-overview");
  await page.goto(new URL("/ha/failovers", page.url()).href);
  await expect(page.getByRole("main")).toContainText(/n1.*probe-dir/);
  await review(page, "outage-failover");

  await lab("link", "n3", "all", "down");
  await expect(page.getByRole("alert").filter({ hasText: "cannot reach a majority" })).toContainText(
    "HA guests on this node are frozen",
  );
  for (const [address, text] of [
    ["/", "probe-dir"],
    ["/guests", "probe-dir"],
    ["/storage", "nas"],
    ["/access", "admin@pve"],
  ]) {
    await page.goto(new URL(address, page.url()).href);
    await expect(page.getByRole("main")).toContainText(text);
    if (address === "/") await review(page, "outage-no-quorum");
  }
  await page.getByRole("link", { name: "Groups" }).click();
  await page.getByRole("button", { name: "Create group" }).click();
  await submit(page, "Create", { Name: "later" });
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("no quorum");

  await lab("link", "n3", "all", "up");
  await lab("power", "n1", "on");
  await expect(page.getByText("cannot reach a majority")).toHaveCount(0);
  await submit(page, "Create");
  await expect(page.getByRole("row", { name: /later/ })).toBeVisible();
});
