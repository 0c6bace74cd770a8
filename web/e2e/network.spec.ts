import { expect, lab, review, test } from "./support";
import { chooseWithKeys, dialog, finish, pressMenuItem, submit } from "./support/page";

const onNode = (command: string) => lab("exec", "n2", "--", "sh", "-c", command);

// A lab node has no ifupdown2, so a stub script replaces it. The stub fails to bring up a VLAN.
const install = `
  mkdir -p /run/network /etc/network
  rm -f /etc/network/interfaces /usr/sbin/ifup /usr/sbin/ifreload
  printf 'auto lo\\niface lo inet loopback\\n' >/etc/network/interfaces
  printf '#!/bin/sh\\n[ "$4" = --syntax-check ] || ! grep "iface vmbr1.20" "$2"\\n' >/usr/sbin/ifup
  chmod +x /usr/sbin/ifup
  cp /usr/sbin/ifup /usr/sbin/ifreload`;

test.afterAll(() => onNode("rm -rf /run/network /etc/network/interfaces.new"));

test("interfaces are staged, applied, rolled back and reverted", async ({ page }) => {
  const button = (name: string) => page.getByRole("button", { name, exact: true });
  const create = async (type: string) => {
    await button("Create interface").press("Enter");
    await pressMenuItem(page, type);
  };
  const pending = page.getByRole("group", { name: "Pending changes" });

  await page.goto("/nodes/n2/network");
  await expect(page.getByText("The interfaces are read-only")).toBeVisible();
  await expect(button("Create interface")).toHaveCount(0);
  await review(page, "network-read-only");

  await onNode(install);
  await page.reload();
  await create("Bond");
  await submit(page, "Create", { "Bond mode": "802.3ad", Ports: "ens99" });
  await expect(dialog(page).getByLabel("Ports")).toHaveAccessibleDescription(/ens99, which does not exist/);
  await review(page, "network-bond");
  await button("Cancel").click();

  await create("Bridge");
  await dialog(page).getByLabel("VLAN-aware").check();
  await finish(page, "Create", { Name: "vmbr1", "VLAN IDs": "10 20-29", Comment: "<b>guests</b>" });
  await expect(page.getByRole("row", { name: /vmbr1 Bridge, VLAN-aware.*<b>guests<\/b>/ })).toBeVisible();
  await chooseWithKeys(page, "vmbr1", "Edit");
  await finish(page, "Save", { "IPv4 address with prefix": "192.0.2.11/24", Comment: "" });
  await expect(pending).toContainText("address 192.0.2.11/24");
  await review(page, "network-pending");
  await button("Apply").click();
  await review(page, "network-apply");
  await finish(page, "Apply");
  await expect(pending).toHaveCount(0);
  const saved = await onNode("cat /etc/network/interfaces");
  expect(saved).toContain("bridge-vids 10 20-29");
  expect(saved).not.toContain("guests");

  await create("VLAN");
  await finish(page, "Create", { Name: "vmbr1.20" });
  await button("Apply").press("Enter");
  await finish(page, "Apply");
  await expect(page.getByRole("alert")).toContainText("rolled back");
  await expect(pending).toContainText("+iface vmbr1.20");

  await chooseWithKeys(page, "vmbr1", "Remove");
  await submit(page, "Remove");
  await expect(dialog(page)).toContainText("vmbr1 is used by vmbr1.20");
  await button("Cancel").click();
  await button("Revert").press("Enter");
  await finish(page, "Revert");
  await expect(pending).toHaveCount(0);
  expect(await onNode("cat /etc/network/interfaces")).toBe(saved);
});
