import { expect, lab, removeGuests, review, rootApi, test } from "./support";
import { choose, dialog, finish, submit } from "./support/page";

async function cleanUp() {
  await lab("exec", "n1", "--", "rm", "-f", "/etc/sauh/cluster/nodes/n2/host.fw");
  await removeGuests(170);
  await lab("exec", "n1", "--", "rm", "-f", "/etc/sauh/cluster/firewall/cluster.fw");
}

test.beforeAll(cleanUp);
test.afterAll(cleanUp);

test("a guest uses the cluster's alias, IP set and security group in ordered rules", async ({ page }) => {
  await rootApi("post", "/nodes/n1/qemu", { vmid: 170, name: "filtered", memory: 64, net0: "virtio,bridge=vmbr0" });
  await page.goto("/firewall/aliases");
  await page.getByRole("button", { name: "Add alias" }).click();
  await submit(page, "Add", { Name: "office", "Address or network": "192.0.2.0/99" });
  await expect(dialog(page).getByLabel("Address or network")).toHaveAttribute("aria-invalid", "true");
  await finish(page, "Add", { "Address or network": "192.0.2.0/24" });

  await page.getByRole("link", { name: "IP sets" }).click();
  await page.getByRole("button", { name: "Add IP set" }).click();
  await finish(page, "Add", { Name: "admins" });
  for (const network of ["198.51.100.0/24", "203.0.113.0/24"]) {
    await page.getByRole("button", { name: "Add address" }).click();
    await finish(page, "Add", { "Address or network": network });
  }
  await choose(page, "203.0.113.0/24", "Delete");
  await finish(page, "Delete");
  await expect(page.getByRole("table", { name: "IP set admins" }).locator("tbody tr")).toHaveText([/198.51.100.0/]);
  await review(page, "firewall-ipsets");

  await page.getByRole("link", { name: "Security groups" }).click();
  await page.getByRole("button", { name: "Add security group" }).click();
  await finish(page, "Add", { Name: "web" });
  await page.getByRole("button", { name: "Add rule" }).click();
  await finish(page, "Add", { Service: "HTTPS" });
  await review(page, "firewall-groups");

  await page.goto("/guests/170/firewall");
  await page.getByRole("button", { name: "Add rule" }).click();
  await submit(page, "Add", { Protocol: "tcp", "Destination port": "99999", Source: "dc/office", Comment: "SSH" });
  await expect(dialog(page).getByLabel("Destination port")).toHaveAttribute("aria-invalid", "true");
  await review(page, "firewall-rule-dialog");
  await finish(page, "Add", { "Destination port": "22" });
  await page.getByRole("button", { name: "Add rule" }).click();
  await finish(page, "Add", { Direction: "group" });
  const rules = page.getByRole("table", { name: "Rules" }).locator("tbody tr");
  await expect(rules).toHaveText([/web/, /tcp 22.*office/]);
  await choose(page, "rule 1", "Move down");
  await expect(rules).toHaveText([/tcp 22/, /web/]);
  await choose(page, "rule 1", "Edit");
  await finish(page, "Save", { Source: "+dc/admins", Comment: "" });
  const [first] = await rootApi("get", "/nodes/n1/qemu/170/firewall/rules");
  expect([first.source, first.dport, first.comment, first.enable]).toEqual(["+dc/admins", "22", undefined, 1]);

  await page.getByRole("button", { name: "Edit options" }).click();
  await dialog(page).getByLabel("Enable the firewall of this guest").check();
  await finish(page, "Save");
  await expect(page.getByText("These rules are not in effect")).toBeVisible();
  await expect(page.getByText("Not filtered: net0")).toBeVisible();
  await review(page, "guest-firewall");
  await page.getByRole("navigation", { name: "Main" }).getByRole("link", { name: "Firewall" }).click();
  await page.getByRole("button", { name: "Enable" }).click();
  await finish(page, "Enable");
  expect((await rootApi("get", "/cluster/firewall/options")).enable).toBe(1);
});

test("a node has a log and its own rules, which precede the rules for all nodes", async ({ page }) => {
  await rootApi("put", "/cluster/firewall/options", { enable: 1 });
  await page.goto("/firewall/nodes");
  await page.getByRole("button", { name: "Edit policies" }).click();
  await finish(page, "Save", { "Incoming policy": "ACCEPT" });
  await page.getByRole("button", { name: "Add rule" }).click();
  await finish(page, "Add", { Service: "Telnet", Action: "REJECT" });
  await expect(page.getByRole("table", { name: "Rules for all nodes" }).locator("tbody tr")).toHaveText([/Telnet/]);
  await review(page, "firewall-nodes");

  await page.goto("/nodes/n2/firewall");
  await expect(page.getByText("No logged packets")).toBeVisible();
  await page.getByRole("button", { name: "Add rule" }).click();
  await submit(page, "Add", { Protocol: "tcp", "Destination port": "8006", "Log level": "info", Interface: "a/b" });
  await expect(dialog(page).getByLabel("Interface")).toHaveAttribute("aria-invalid", "true");
  await finish(page, "Add", { Interface: "" });
  const n2 = new URL("/", page.url());
  n2.port = String(Number(n2.port) + 1);
  await expect(async () => {
    await page.request.get(n2.href, { headers: { Connection: "close" } });
    await expect(page.getByText(/host-IN .* ACCEPT: .* DPT=8006/)).toBeVisible({ timeout: 1000 });
  }).toPass();
  await review(page, "node-firewall");

  await page.getByRole("button", { name: "Edit options" }).click();
  await dialog(page).getByLabel("Enable the firewall of this node").uncheck();
  await finish(page, "Save");
  expect((await rootApi("get", "/nodes/n2/firewall/options")).enable).toBe(0);
});
