import type { Page } from "@playwright/test";

import { countClicks, expect, findGuest, lab, removeGuests, review, rootApi, sauh, test } from "./support";
import { toggleAdvanced } from "./support/page";

const guests = [300, 301, 302];
const storages = { "migration-n1": "n1", "migration-n2": "n2" };
const rules = ["migration-home", "migration-together"];

async function cleanUp() {
  for (const { rule } of await rootApi("get", "/cluster/ha/rules"))
    if (rules.includes(rule)) await rootApi("delete", `/cluster/ha/rules/${rule}`);
  await removeGuests(...guests);
  for (const { storage } of await rootApi("get", "/storage"))
    if (storage in storages) await rootApi("delete", `/storage/${storage}`);
}

test.beforeAll(cleanUp);
test.afterEach(cleanUp);

/** Without a disk, the guest waits in its firmware, which is enough to migrate. */
function createGuest(vmid: number, params = {}) {
  return rootApi("post", "/nodes/n1/qemu", { vmid, name: `traveller-${vmid}`, memory: 64, start: 1, ...params });
}

async function openDialog(page: Page, vmid: number) {
  await page.goto(`/guests/${vmid}`);
  const button = page.getByRole("button", { name: "Migrate", exact: true });
  await expect(button).toBeVisible();
  const clicks = await countClicks(page);
  await button.click();
  return { dialog: page.getByRole("dialog"), clicks };
}

const nodeOf = async (vmid: number) => (await findGuest(vmid)).node;
const aDuration = /\d (ms|s)$/;

test("a live migration takes three clicks and ends with the downtime", async ({ page }) => {
  await createGuest(300);
  const { dialog, clicks } = await openDialog(page, 300);
  await expect(dialog.getByRole("radio", { checked: true })).toHaveCount(1);
  await expect(dialog.getByText(/iB memory free/)).toHaveCount(2);
  await dialog.getByText("n3", { exact: true }).click();
  await dialog.getByRole("button", { name: "Migrate to n3" }).click();

  await expect(dialog.getByRole("group", { name: "Downtime" })).toHaveText(aDuration);
  expect(await clicks()).toBe(3);
  expect(await nodeOf(300)).toBe("n3");
  await expect(dialog.getByRole("figure").locator("canvas")).toHaveCount(2);
  await review(page, "migration-done");

  const downtime = await dialog.getByRole("group", { name: "Downtime" }).textContent();
  const rounds = await dialog.getByRole("group", { name: "Rounds" }).locator("strong").textContent();
  await dialog.getByRole("link", { name: "View log" }).click();
  await expect(dialog).toHaveCount(0);
  await expect(page.getByRole("group", { name: "Downtime" })).toHaveText(downtime);
  await expect(page.getByText(`rounds: ${rounds}; downtime: `)).toBeVisible();
  await page.getByText("Rounds as a table").click();
  const lastRow = page.getByRole("table", { name: "Rounds" }).getByRole("row").last();
  await expect(lastRow.getByRole("cell").first()).toHaveText(new RegExp(`${rounds}$`));
  await review(page, "migration-task");
});

test("a slow migration shows its progress, can be reopened, and can be cancelled", async ({ page }) => {
  await createGuest(300);
  const { dialog } = await openDialog(page, 300);
  await toggleAdvanced(page);
  await dialog.getByLabel("Bandwidth limit").fill("0.01");
  await dialog.getByLabel("Downtime limit").fill("70000");
  await dialog.getByRole("button", { name: /^Migrate to/ }).click();
  await expect(dialog.getByText("Enter 1 to 60,000 ms.")).toBeVisible();
  await review(page, "migration-options");
  await dialog.getByLabel("Downtime limit").fill("1");
  await dialog.getByRole("button", { name: /^Migrate to/ }).click();

  await expect(dialog.getByRole("group", { name: "Remaining memory" })).toHaveText(/\d.*B$/);
  await dialog.getByRole("button", { name: "Continue in background" }).click();
  await page.getByRole("button", { name: "Migrate", exact: true }).click();
  await expect(dialog.locator("[aria-current=step]")).toContainText("Copy memory");
  await expect(dialog.getByRole("figure").locator("canvas")).toHaveCount(2);
  await review(page, "migration-running");
  await dialog.getByRole("button", { name: "Cancel migration" }).click();
  await expect(dialog.getByText("The migration was cancelled. The guest stays on n1.")).toBeVisible();
  expect(await findGuest(300)).toMatchObject({ node: "n1", status: "running" });
});

test("a local disk is copied to the chosen storage", async ({ page }) => {
  for (const [storage, nodes] of Object.entries(storages)) {
    const path = `/var/lib/${storage}`;
    await lab("exec", nodes, "--", "mkdir", "-p", path);
    await rootApi("post", "/storage", { storage, nodes, type: "dir", path, content: "images" });
  }
  await createGuest(300, { virtio0: "migration-n1:0.01" });
  const { dialog } = await openDialog(page, 300);
  await expect(dialog.getByRole("radio", { name: "n2" })).toHaveAccessibleDescription(
    "Storage 'migration-n1' is not available on node n2",
  );
  await dialog.getByText("n2", { exact: true }).click();
  await dialog.getByRole("button", { name: "Migrate to n2" }).click();
  await expect(dialog.getByText("Choose a storage that node n2 has.")).toBeVisible();
  await dialog.getByLabel("Target storage", { exact: true }).selectOption("migration-n2");
  await review(page, "migration-storage");
  await dialog.getByRole("button", { name: "Migrate to n2" }).click();
  await expect(dialog.getByRole("group", { name: "Downtime" })).toHaveText(aDuration);
  await expect(dialog.getByRole("listitem").filter({ hasText: "Copy disks" })).toContainText("done");
  expect((await rootApi("get", "/nodes/n2/qemu/300/config")).virtio0).toMatch(/^migration-n2:/);
});

test("HA rules exclude a node, and HA migrates guests that must stay together", async ({ page }) => {
  for (const vmid of [301, 302]) {
    await createGuest(vmid);
    await sauh("ha", "add", `vm:${vmid}`);
  }
  const resources = "vm:301,vm:302";
  const [home, together] = rules;
  await rootApi("post", "/cluster/ha/rules", {
    rule: home,
    type: "node-affinity",
    resources,
    nodes: "n1,n3",
    strict: 1,
  });
  await rootApi("post", "/cluster/ha/rules", {
    rule: together,
    type: "resource-affinity",
    resources,
    affinity: "positive",
  });
  for (const vmid of [301, 302]) await expect.poll(async () => (await findGuest(vmid)).hastate).toBe("started");

  const { dialog } = await openDialog(page, 301);
  const excluded = dialog.getByRole("radio", { name: "n2" });
  await expect(excluded).toBeDisabled();
  await expect(excluded).toHaveAccessibleDescription(`HA rule '${home}' does not allow the guest on node n2`);
  await expect(dialog.getByRole("radio", { name: "n3" })).toBeChecked();
  await expect(dialog.getByText("HA migrates them together")).toBeVisible();
  await review(page, "migration-dialog");
  await dialog.getByRole("button", { name: "Migrate to n3" }).click();
  await expect(dialog.getByRole("group", { name: "Downtime" })).toHaveText(aDuration);
  for (const vmid of [301, 302]) await expect.poll(() => nodeOf(vmid)).toBe("n3");
});

test("a stopped guest migrates offline, unless the target lacks its bridge", async ({ page }) => {
  await createGuest(300, { start: 0, net0: "virtio,bridge=vmbr77" });
  const { dialog } = await openDialog(page, 300);
  await expect(dialog.getByRole("radio", { name: "n2" })).toHaveAccessibleDescription(
    "net0: bridge 'vmbr77' does not exist on node n2",
  );
  await expect(dialog.getByText("No other node can take this guest.")).toBeVisible();
  await expect(dialog.getByRole("button", { name: "Migrate", exact: true })).toBeDisabled();

  await rootApi("put", "/nodes/n1/qemu/300/config", { delete: "net0" });
  await dialog.getByRole("radio", { name: "n2" }).check();
  await dialog.getByRole("button", { name: "Migrate to n2" }).click();
  await expect(dialog.getByText("The guest has been migrated.")).toBeVisible();
  expect(await nodeOf(300)).toBe("n2");
});
