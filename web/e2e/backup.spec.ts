import type { Page } from "@playwright/test";

import { expect, findGuest, lab, logIn, password, removeGuests, review, rootApi, test } from "./support";
import { chooseWithKeys, dialog, finish, pressMenuItem, submit } from "./support/page";

const [vmid, copyId] = [860, 861];
const [dump, vault] = ["e2e-dump", "e2e-vault"];
const job = "e2e-nightly";
const user = "e2e-backup@pve";

async function cleanUp() {
  if ((await rootApi("get", "/cluster/backup")).some(({ id }) => id === job))
    await rootApi("delete", `/cluster/backup/${job}`);
  await removeGuests(vmid, copyId);
  await rootApi("delete", `/access/users/${user}`);
  for (const { storage } of await rootApi("get", "/storage"))
    if ([dump, vault].includes(storage)) await rootApi("delete", `/storage/${storage}`);
  for (const node of ["n1", "n2", "n3"])
    await lab("exec", node, "--", "rm", "-rf", `/var/lib/${dump}`, `/var/lib/${vault}`);
}

const config = (id = vmid) => rootApi("get", `/nodes/n1/qemu/${id}/config`);
const backups = (storage: string) => rootApi("get", `/nodes/n1/storage/${storage}/content`, { content: "backup" });
const row = (page: Page, text: string) => page.getByRole("main").getByRole("row").filter({ hasText: text });
const press = (page: Page, name: string) =>
  page.getByRole("main").getByRole("button", { name, exact: true }).press("Enter");

/** Chooses an action of the first backup whose row has the text. */
async function act(page: Page, text: string, action: string) {
  await row(page, text).first().getByRole("button").press("Enter");
  await pressMenuItem(page, action);
}

async function done(page: Page, title: string) {
  const hasText = new RegExp(`${title}.*(Done|Finished with warnings)`);
  await expect(page.getByRole("status").filter({ hasText })).toBeVisible();
}

test.describe.configure({ mode: "serial" });
test.beforeAll(async () => {
  await cleanUp();
  const disks = { virtio0: "nas:0.0625", virtio1: "nas:0.0625", net0: "virtio,bridge=vmbr0" };
  await rootApi("post", "/nodes/n1/qemu", { vmid, name: "books", memory: 64, ...disks });
});
test.afterAll(cleanUp);

test("root adds a repository, and a disk is excluded from backups", async ({ page, context }) => {
  await logIn(context, "root@pam");
  await page.goto(`/guests/${vmid}/backups`);
  await expect(page.getByText("No enabled backup job covers this guest.")).toBeVisible();
  await review(page, "backup-none");

  await page.goto("/storage");
  await press(page, "Add storage");
  await dialog(page).getByLabel("Type").selectOption("kopia");
  for (const backend of ["s3", "sftp", "dir"]) {
    await dialog(page).getByLabel("Backend").selectOption(backend);
    if (backend !== "dir") await review(page, `backup-storage-${backend}`);
  }
  await dialog(page).getByLabel("n1").check();
  const secret = "correct horse battery";
  await submit(page, "Add", {
    Name: vault,
    Path: `/var/lib/${vault}`,
    "Repository password": secret,
    "Keep last": "5",
  });
  await expect(dialog(page)).toContainText("The passwords do not match.");
  await finish(page, "Add", { "Repeat the password": secret });
  expect(await rootApi("get", `/storage/${vault}`)).toMatchObject({
    content: "backup",
    "prune-backups": "keep-last=5",
  });
  await rootApi("post", "/storage", { storage: dump, type: "dir", path: `/var/lib/${dump}`, content: "backup" });

  await page.goto(`/guests/${vmid}/hardware`);
  await press(page, "Edit Disk virtio1");
  await dialog(page).getByLabel("Include in backups").uncheck();
  await finish(page, "Save");
  await expect(row(page, "virtio1")).toContainText("not backed up");
});

test("a guest is backed up, verified, restored as a copy and replaced", async ({ page }) => {
  await page.goto(`/guests/${vmid}/backups`);
  await press(page, "Back up now");
  await dialog(page).getByLabel("Storage").selectOption(dump);
  await review(page, "backup-create");
  await finish(page, "Back up", { Notes: "<b>{{guestname}}</b>" });
  await expect(row(page, "<b>books</b>")).toContainText(/vma.zst.*Stored size/);

  await act(page, dump, "Edit notes");
  await finish(page, "Save", { Notes: "before the upgrade" });
  await act(page, "before the upgrade", "Protect");
  await expect(row(page, dump)).toContainText("Protected");
  await act(page, dump, "Verify");
  await finish(page, "Verify");
  await expect(row(page, dump)).toContainText("Verified");
  await act(page, dump, "Show configuration");
  await expect(dialog(page)).toContainText("name: books");
  await page.keyboard.press("Escape");

  await act(page, dump, "Restore");
  await expect(dialog(page).getByLabel("Name", { exact: true })).toHaveValue("books-restored");
  await submit(page, "Restore", { "VM ID": String(vmid) });
  await expect(dialog(page).getByLabel("VM ID")).toHaveAttribute("aria-invalid", "true");
  await review(page, "backup-restore");
  await finish(page, "Restore", { "VM ID": String(copyId) });
  await done(page, `Restore: Guest ${copyId}`);
  const { net0 } = await config();
  expect((await config(copyId)).net0).not.toBe(net0);

  await rootApi("put", `/nodes/n1/qemu/${vmid}/config`, { memory: 96 });
  await act(page, dump, "Restore");
  await dialog(page).getByLabel(`Replace books (${vmid})`).check();
  await expect(dialog(page).getByRole("button", { name: "Replace" })).toBeDisabled();
  await review(page, "backup-replace");
  await finish(page, "Replace", { [`Type ${vmid} to confirm`]: String(vmid) });
  await done(page, `Restore: Guest ${vmid}`);
  const restored = await config();
  expect([Number(restored.memory), restored.net0]).toEqual([64, net0]);
});

test("a job is added, run, edited and disabled", async ({ page }) => {
  await page.goto("/backups");
  const uncovered = page.getByRole("region", { name: "Guests without a backup job" });
  await expect(uncovered).toContainText(`books (${vmid})`);
  await page.goto(`/guests/${vmid}/backups`);
  await press(page, "Add job");
  await expect(dialog(page).getByRole("group", { name: "Next runs" }).getByText(/:00$/)).toHaveCount(3);
  await dialog(page).getByLabel("Set the retention for this job").check();
  await review(page, "backup-job");
  await finish(page, "Add", { Name: job, Storage: vault, "Keep last": "3", Notify: "failure" });
  await page.getByRole("link", { name: job }).click();
  await expect(row(page, job)).toContainText("Keep last 3");
  await expect(uncovered).not.toContainText(`books (${vmid})`);

  for (const count of [1, 2]) {
    await chooseWithKeys(page, job, "Run now");
    await finish(page, "Run now");
    await expect.poll(async () => (await backups(vault)).filter((one) => one.vmid === vmid)).toHaveLength(count);
    await expect(row(page, job)).toContainText("Succeeded");
  }
  await review(page, "backup-jobs");
  await chooseWithKeys(page, job, "Show included disks");
  await expect(dialog(page)).toContainText(/Included virtio0/);
  await review(page, "backup-disks");
  await page.keyboard.press("Escape");

  await chooseWithKeys(page, job, "Edit");
  await finish(page, "Save", { Selection: "all", Schedule: "sun 01:00" });
  await expect(row(page, job)).toContainText(/All guests.*Sundays at 01:00/);
  await chooseWithKeys(page, job, "Disable");
  await expect(row(page, job)).toContainText("Disabled");
  expect(await rootApi("get", `/cluster/backup/${job}`)).toMatchObject({ mailnotification: "failure", enabled: 0 });
});

test("a user with VM.Backup may back up and replace the guest, but not create another", async ({ page, context }) => {
  await rootApi("post", "/access/users", { userid: user, password });
  await rootApi("put", "/access/acl", { path: `/vms/${vmid}`, users: user, roles: "PVEVMUser" });
  await rootApi("put", "/access/acl", { path: "/storage", users: user, roles: "PVEDatastoreUser" });
  await rootApi("put", "/access/acl", { path: "/sdn", users: user, roles: "PVESDNUser" });
  await logIn(context, user);
  await page.goto(`/guests/${vmid}/backups`);
  await press(page, "Back up now");
  await finish(page, "Back up", { Storage: dump, Notes: "by the user" });
  await act(page, "by the user", "Restore");
  await expect(dialog(page).getByRole("radio")).toHaveCount(1);
  await finish(page, "Replace", { [`Type ${vmid} to confirm`]: String(vmid) });
  await done(page, `Restore: Guest ${vmid}`);
  await review(page, "backup-guest");
  await act(page, "by the user", "Delete");
  await finish(page, "Delete", { [`Type ${vmid} to confirm`]: String(vmid) });
  await expect(row(page, "by the user")).toHaveCount(0);
});

test("a storage prunes its backups, and restores a guest that no longer exists", async ({ page, context }) => {
  await removeGuests(vmid);
  await logIn(context, "root@pam");
  await page.goto(`/storage/${vault}/backups`);
  const downloaded = page.waitForEvent("download");
  await act(page, "Cluster configuration", "Download backup");
  expect(await (await downloaded).failure()).toBeNull();
  await expect(row(page, "Not in this cluster")).toHaveCount(2);
  await review(page, "backup-storage");
  await press(page, "Prune");
  await expect(dialog(page)).toContainText("These rules delete nothing.");
  await dialog(page).getByLabel("Apply to").selectOption(`VM ${vmid}`);
  await dialog(page).getByLabel("Keep last").fill("1");
  await expect(dialog(page).getByRole("button", { name: "Delete 1 backup" })).toBeEnabled();
  await review(page, "backup-prune");
  await finish(page, "Delete 1 backup");
  await expect(row(page, `VM ${vmid}`)).toHaveCount(1);

  await act(page, `VM ${vmid}`, "Restore");
  await expect(dialog(page).getByLabel("VM ID")).toHaveAttribute("placeholder", String(vmid));
  await finish(page, "Restore");
  await done(page, `Restore: Guest ${vmid}`);
  expect((await findGuest(vmid)).name).toBe("books");
});
