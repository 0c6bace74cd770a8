import { expect, lab, removeGuests, review, rootApi, test } from "./support";

test.afterAll(() => removeGuests(185));

test("the audit trail shows who changed a guest, and is filtered by guest, user and time", async ({ page }) => {
  await removeGuests(185);
  await rootApi("post", "/nodes/n1/qemu", { vmid: 185, name: "audited", memory: 64 });
  await rootApi("put", "/nodes/n1/qemu/185/config", { memory: 128, cipassword: "not for the trail" });
  await lab("exec", "n2", "--", "sed", "-i", "s/audited/edited/", "/etc/sauh/cluster/nodes/n1/qemu-server/185.conf");
  await rootApi("post", "/pools", { poolid: "audited" });
  await rootApi("delete", "/pools", { poolid: "audited" });

  await page.goto("/");
  await page.getByRole("navigation", { name: "Main" }).getByRole("link", { name: "Audit trail" }).click();
  const table = page.getByRole("table", { name: "Audit trail" });
  await expect(table).toContainText("pool: audited");
  await expect(table.getByRole("row", { name: /memory: 64 → 128/ }).first()).toContainText("cipassword: (hidden)");
  await expect(table.getByRole("row", { name: /audited → edited/ }).first()).toContainText(/root@pam\s*file on n2/);
  await review(page, "audit");

  await page.getByRole("textbox", { name: "Guest" }).fill("185");
  await expect(table).not.toContainText("pool: audited");
  await expect(table).toContainText("memory: 64 → 128");
  await page.getByRole("textbox", { name: "User" }).fill("nobody");
  await expect(page.getByText("No entries")).toBeVisible();

  await page.goto("/guests/185/audit");
  await expect(table).toContainText("audited → edited");
  await review(page, "guest-audit");
  await page.getByLabel("Last day").fill("2020-01-31");
  await expect(page.getByText("No entries")).toBeVisible();
});
