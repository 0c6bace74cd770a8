import { addReplication, chooseSchedule, jobRow, waitForSync } from "./steps/replication";
import { expect, logIn, removeGuests, review, rootApi, test } from "./support";
import { choose } from "./support/page";

const vmid = 810;
const sharedVmid = 811;
const syncVmid = 812;
const job = () => rootApi("get", `/cluster/replication/${vmid}-0`);

async function cleanUp() {
  const jobs = async () =>
    (await rootApi("get", "/cluster/replication")).filter(({ guest }) => guest === vmid || guest === syncVmid);
  for (const { id } of await jobs()) await rootApi("delete", `/cluster/replication/${id}`);
  await expect.poll(jobs).toEqual([]);
  await removeGuests(vmid, sharedVmid, syncVmid);
}

test.describe.configure({ mode: "serial" });
test.beforeAll(async () => {
  await cleanUp();
  await rootApi("post", "/nodes/n1/qemu", { vmid, name: "ledger", memory: 64, virtio0: "tank:0.0625" });
  await rootApi("post", "/nodes/n1/qemu", { vmid: sharedVmid, name: "on-nas", memory: 64, virtio0: "nas:0.0625" });
});
test.afterAll(cleanUp);

test("a scheduled job can be run, edited and disabled", async ({ page }) => {
  await addReplication(page, vmid, "n3", "Every 15 minutes");
  await waitForSync(page, vmid, "n3");
  const row = jobRow(page, "n3");
  await expect(row).toContainText("Every 15 minutes");

  const dialog = page.getByRole("dialog");
  await choose(page, `${vmid}-0`, "Sync now");
  await expect(page.getByRole("status").filter({ hasText: /Sync now.*Done/ })).toBeVisible();
  await choose(page, `${vmid}-0`, "View log");
  await expect(dialog.getByRole("group", { name: "Log" })).toContainText(`vm-${vmid}-disk-0`);
  await page.keyboard.press("Escape");

  await choose(page, `${vmid}-0`, "Edit");
  await dialog.getByLabel("Schedule").selectOption({ label: "Custom" });
  await dialog.getByLabel("Expression").fill("25:00");
  await expect(dialog).toContainText('"25" is not a valid hour');
  await dialog.getByLabel("Expression").fill("mon..fri 22:30");
  await expect(dialog.getByRole("group", { name: "Next runs" }).getByText(/:00$/)).toHaveCount(3);
  await dialog.getByLabel("Bandwidth limit").fill("0.5");
  await dialog.getByLabel("Maximum data loss").fill("3600");
  await dialog.getByLabel("Comment").fill("<b>nightly</b>");
  await dialog.getByRole("button", { name: "Save" }).click();
  await expect(dialog.getByLabel("Bandwidth limit")).toHaveAttribute("aria-invalid", "true");
  await dialog.getByLabel("Bandwidth limit").fill("50");
  await dialog.getByRole("button", { name: "Save" }).click();
  await expect(row).toContainText("Monday to Friday at 22:30");
  await expect(row).toContainText("<b>nightly</b>");
  await expect(row).toContainText("Up to 50 MiB/s");
  expect(await job()).toMatchObject({ target: "n3", rate: 52.4288, "max-loss": 3600 });

  await choose(page, `${vmid}-0`, "Disable");
  await expect(row).toContainText("Disabled");
  await choose(page, `${vmid}-0`, "Enable");
  await expect(row).toContainText("Synced");
});

test("the dialog explains why a guest or a node is not eligible", async ({ page }) => {
  await page.goto("/replication");
  await page.getByRole("button", { name: "Add job" }).click();
  const dialog = page.getByRole("dialog");
  const pickGuest = async (name: string) => {
    await dialog.getByLabel("Guest", { exact: true }).fill(name);
    await page.getByRole("option", { name }).click();
  };
  await pickGuest("on-nas");
  await expect(dialog).toContainText("nothing to replicate");
  await expect(dialog.getByRole("button", { name: "Create" })).toBeDisabled();
  await pickGuest("ledger");
  await expect(dialog).toContainText("A synchronous job must be the guest's only job.");
  await chooseSchedule(dialog, "Every 15 minutes");
  await expect(dialog.getByRole("radio", { name: "n3" })).toBeDisabled();
  await expect(dialog).toContainText("The guest already has a job to this node.");
  await expect(dialog.getByRole("radio", { name: "n2" })).toBeChecked();
  await review(page, "replication-dialog");
  await dialog.getByRole("button", { name: "Create" }).click();
  await expect(page.getByRole("row").filter({ hasText: "ledger" }).filter({ hasText: "Synced" })).toHaveCount(2);
  await review(page, "replication");

  await choose(page, `${vmid}-1`, "Remove");
  await expect(dialog).toContainText("its replicas there are deleted");
  await dialog.getByRole("button", { name: "Remove" }).click();
  await expect(page.getByRole("row").filter({ hasText: "ledger" })).toHaveCount(1);
  expect(await rootApi("get", "/nodes/n2/storage/tank/content", { vmid })).toEqual([]);
});

test("a job is synchronous by default, and stale until its guest runs", async ({ page }) => {
  await rootApi("post", "/nodes/n1/qemu", { vmid: syncVmid, name: "journal", memory: 64, virtio0: "tank:0.0625" });
  await page.goto(`/guests/${syncVmid}/replication`);
  await page.getByRole("button", { name: "Add job" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("radio", { name: "n2", exact: true }).click();
  await expect(dialog.getByRole("switch", { name: "Synchronous replication" })).toBeChecked();
  await expect(dialog.getByLabel("Schedule")).toHaveCount(0);
  await expect(dialog.getByLabel("Maximum data loss")).toHaveCount(0);
  await dialog.getByLabel("Strict mode").check();
  await review(page, "replication-sync-dialog");
  await dialog.getByRole("button", { name: "Create" }).click();
  await expect(jobRow(page, "n2")).toContainText("Synchronous, strict");
  await expect(jobRow(page, "n2")).toContainText("Stale");

  await choose(page, `${syncVmid}-0`, "Edit");
  await chooseSchedule(dialog, "Every hour");
  await review(page, "replication-mode-dialog");
  await dialog.getByRole("button", { name: "Save" }).click();
  await expect(jobRow(page, "n2")).toContainText("Every hour");
  await waitForSync(page, syncVmid, "n2");
});

test("root can copy a disk that a failover set aside to a guest on another node", async ({ page, context }) => {
  const name = `vm-${sharedVmid}-lost-1797614302-disk-0`;
  await rootApi("post", "/nodes/n2/storage/tank/content", { vmid: sharedVmid, filename: name, size: "8M" });
  await logIn(context, "root@pam");
  await page.goto("/storage/tank/disks?node=n2");
  await choose(page, name, "Copy to a guest");
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Storage", { exact: true }).selectOption("tank");
  await review(page, "copy-disk-dialog");
  await dialog.getByRole("button", { name: "Copy", exact: true }).click();
  await expect(dialog).toBeHidden();
  expect((await rootApi("get", `/nodes/n1/qemu/${sharedVmid}/config`)).unused0).toMatch(`tank:vm-${sharedVmid}-copy-`);
  await rootApi("delete", `/nodes/n2/storage/tank/content/tank:${name}`);
});

test("root is offered a failover, which the server refuses while the node is online", async ({ page, context }) => {
  // Only the browser sees the node as offline.
  await page.route("**/api2/json/cluster/resources", async (route) => {
    const { data } = await (await route.fetch()).json();
    for (const row of data) if (row.node === "n1") row.status = row.type === "node" ? "offline" : "unknown";
    await route.fulfill({ json: { data } });
  });
  await page.goto(`/guests/${vmid}/replication`);
  await expect(page.getByText("Only root@pam can fail over manually.")).toBeVisible();
  await expect(page.getByRole("button", { name: "Fail over" })).toHaveCount(0);

  await logIn(context, "root@pam");
  await page.reload();
  await expect(jobRow(page, "n3")).toContainText("Source offline");
  await review(page, "guest-replication");
  await page.getByRole("button", { name: "Fail over" }).click();
  const dialog = page.getByRole("dialog");
  await expect(dialog).toContainText(/Writes after .* are lost/);
  await dialog.getByRole("button", { name: "Fail over" }).click();
  await expect(dialog.getByRole("alert")).toContainText("n1");
  await review(page, "failover-dialog");
  expect((await job()).source).toBe("n1");
  await page.unrouteAll({ behavior: "ignoreErrors" });
});
