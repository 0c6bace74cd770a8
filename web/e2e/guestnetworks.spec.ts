import { expect, removeGuests, review, rootApi, test } from "./support";
import { choose, dialog, finish, submit } from "./support/page";

async function cleanUp() {
  await removeGuests(176);
  await rootApi("post", "/cluster/sdn/rollback");
  const networks = await rootApi("get", "/sauh/sdn/networks");
  if (networks.some(({ name }) => name === "office")) await rootApi("delete", "/sauh/sdn/networks/office");
}

test.beforeAll(cleanUp);
test.afterAll(cleanUp);

test("a private network gets a guest, a port forward, a reservation and a pending change", async ({ page }) => {
  await page.goto("/networks");
  await page.getByRole("button", { name: "Create network" }).click();
  await submit(page, "Create", { Name: "office", Subnet: "10.76.0.1/24" });
  await expect(dialog(page).getByLabel("Subnet")).toHaveAttribute("aria-invalid", "true");
  await review(page, "network-dialog");
  await finish(page, "Create", { Subnet: "10.76.0.0/24" });
  await expect(page.getByRole("row", { name: /office/ })).toContainText("Available");

  await rootApi("post", "/nodes/n1/qemu", { vmid: 176, name: "inside", memory: 64, net0: "virtio,bridge=office" });
  await page.goto("/guests/176/forwards");
  await page.getByRole("button", { name: "Add port forward" }).click();
  await submit(page, "Add", { "Guest port": "22", "Port on the nodes": "8006" });
  await expect(dialog(page).getByLabel("Port on the nodes")).toHaveAttribute("aria-invalid", "true");
  await finish(page, "Add", { "Port on the nodes": "22176" });
  await review(page, "guest-forwards");

  await page.goto("/networks/office");
  await expect(page.getByRole("table", { name: "Addresses" })).toContainText("inside");
  await expect(page.getByRole("table", { name: "Port forwards" })).toContainText(":22176");
  await page.getByRole("button", { name: "Reserve address" }).click();
  await submit(page, "Reserve", { "IP address": "10.76.0.1" });
  await expect(dialog(page).getByLabel("IP address")).toHaveAttribute("aria-invalid", "true");
  await finish(page, "Reserve", { "IP address": "10.76.0.200" });
  await review(page, "guest-network");
  await choose(page, "10.76.0.200", "Release");
  await finish(page, "Release");
  await choose(page, "tcp/22176", "Remove");
  await finish(page, "Remove");
  await expect(page.getByText("No port forwards")).toBeVisible();

  await rootApi("put", "/cluster/sdn/zones/office", { dnszone: "office.example" });
  await page.goto("/networks");
  await expect(page.getByRole("table", { name: "Pending changes" })).toContainText("dnszone=office.example");
  await review(page, "guest-networks");
  await page.getByRole("button", { name: "Apply" }).click();
  await finish(page, "Apply");
  await expect(page.getByRole("table", { name: "Pending changes" })).toBeHidden();

  await choose(page, "office", "Remove");
  await submit(page, "Remove");
  await expect(dialog(page)).toContainText("guest 176");
  await removeGuests(176);
  await finish(page, "Remove");
  await expect(page.getByRole("link", { name: "office" })).toBeHidden();
});
