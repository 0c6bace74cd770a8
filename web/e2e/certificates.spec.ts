import { expect, review, rootApi, sauh, test } from "./support";
import { choose, dialog, finish, rewrite, submit } from "./support/page";

test.afterEach(({ page }) => page.unrouteAll({ behavior: "ignoreErrors" }));

test("the cluster address is validated, and its name gets a certificate dialog", async ({ page }) => {
  await page.goto("/settings/address");
  await page.getByRole("button", { name: "Set address" }).click();
  await submit(page, "Save", { "IP address": "10.10.1.2" });
  await expect(dialog(page).getByLabel("IP address")).toHaveAccessibleDescription(/belongs to node n2/);
  await review(page, "address-dialog");
  await finish(page, "Save", { "IP address": "10.10.1.250", "DNS name": "cloud.example.test" });
  await expect(page.getByRole("link", { name: "https://cloud.example.test:8006/" })).toBeVisible();
  await review(page, "address");

  await page.getByRole("link", { name: "Certificates" }).click();
  await page.getByRole("button", { name: "Add plugin" }).click();
  await submit(page, "Add", { Name: "zone", Settings: "NSUPDATE_SERVER=127.0.0.1" });
  await expect(dialog(page).getByLabel("Settings")).toHaveAccessibleDescription(/NSUPDATE_TSIG/);
  await review(page, "acme-plugin-dialog");
  await finish(page, "Add", { Settings: "NSUPDATE_SERVER=127.0.0.1\nNSUPDATE_TSIG=hmac-sha256:acme:aHVzaA==" });
  await choose(page, "zone", "Edit");
  await finish(page, "Save", { "Wait for the name servers (s)": "5" });
  expect((await rootApi("get", "/cluster/acme/plugins/zone"))["validation-delay"]).toBe(5);
  await review(page, "certificates");
  await page.getByRole("button", { name: "Order certificate" }).click();
  await expect(dialog(page)).toContainText("add an ACME account");
  await expect(dialog(page).getByRole("button", { name: "Order certificate" })).toBeDisabled();

  // The lab has no certificate authority, so the order fails on a mocked account that does not exist.
  await rewrite(page, "/cluster/acme/account", () => [{ name: "default" }]);
  await page.goto("/nodes/n2/certificates");
  await page.getByRole("button", { name: "Order certificate" }).click();
  await dialog(page).getByLabel("Challenge").selectOption("zone");
  await submit(page, "Order certificate", { "DNS names": "n2.example.test" });
  await expect(dialog(page).getByRole("alert")).toContainText("'default' does not exist");
  await review(page, "certificate-order");
  expect((await rootApi("get", "/nodes/n2/config")).acmedomain0).toBe("domain=n2.example.test,plugin=zone");

  await rootApi("put", "/nodes/n2/config", { delete: "acme,acmedomain0" });
  await sauh("acme", "plugin", "remove", "zone");
  await sauh("cluster", "address", "set", "10.10.1.250", "--name", "");
});
