// The first test sets up Ceph, the last one removes it, and the others use it.
import type { Page } from "@playwright/test";

import { expectCephReady, fillCephSetup, removeCeph } from "./steps/ceph";
import { expect, logIn, review, rootApi, test } from "./support";
import { chooseWithKeys, finish, rewrite, submit } from "./support/page";

test.use({ user: "root@pam" });

const row = (page: Page, name: string) =>
  page.getByRole("row").filter({ has: page.getByRole("button", { name: `Actions for ${name}`, exact: true }) });
const button = (page: Page, name: string) => page.getByRole("dialog").getByRole("button", { name, exact: true });

const finishedTask = (page: Page, title: string) => page.getByRole("status").filter({ hasText: `${title}Done.` });

test("the guided setup creates a storage, and resumes after a reload", async ({ page }) => {
  await page.goto("/ceph");
  await expect(page.getByText("Ceph is not set up in this cluster")).toBeVisible();
  await review(page, "ceph-empty");
  await page.getByRole("link", { name: "Set up Ceph" }).click();
  const network = page.getByLabel("Public network");
  await expect(network).toHaveValue("10.10.2.0/24");
  await page.getByRole("button", { name: "Review" }).click();
  await expect(page.getByText("3 replicas need OSDs on 3 nodes")).toBeVisible();

  await fillCephSetup(page, "rbd");
  await page.getByLabel("Use little memory").check();
  await network.fill("192.0.2.0/24");
  await page.getByRole("button", { name: "Review" }).click();
  await page.getByRole("button", { name: "Start setup" }).click();
  await expect(network).toHaveAccessibleDescription(/has no address in 192\.0\.2\.0\/24/);
  await network.fill("10.10.2.0/24");
  await review(page, "ceph-setup");

  await page.getByRole("button", { name: "Review" }).click();
  await page.getByRole("button", { name: /^(Start|Resume) setup$/ }).click();
  await expect(page.getByRole("row", { name: /Create monitor n2 (Running|Done)/ })).toBeVisible();
  await page.reload();
  await expect(page.getByText("The setup was interrupted")).toBeVisible();
  await page.getByRole("button", { name: "Resume setup" }).click();
  await expect(page.getByRole("row", { name: /Create monitor n1 Done/ })).toBeVisible();
  await review(page, "ceph-setup-running");
  await expectCephReady(page);
  await review(page, "ceph-setup-done");
  await page.getByRole("link", { name: "View Ceph health" }).click();
  await expect(page.getByRole("group", { name: "OSDs up" })).toContainText("3 of 3");
  await expect.poll(async () => (await rootApi("get", "/nodes/n2/storage/rbd/status")).active).toBe(1);
});

test("a flag appears as a failed check until it is cleared", async ({ page }) => {
  await page.goto("/ceph");
  for (const set of [true, false]) {
    await page.getByRole("button", { name: "Edit flags" }).press("Enter");
    await page.getByRole("checkbox", { name: "noout" }).setChecked(set);
    if (set) await review(page, "ceph-flags");
    await finish(page, "Save");
    await expect(page.getByText("noout flag(s) set", { exact: false }).first()).toBeVisible({ visible: set });
    await expect(page.getByRole("region", { name: "Flags" })).toContainText(set ? "not marked out" : "No flag is set");
    if (set) await review(page, "ceph-health");
  }
});

test("an OSD stays stopped, and a second one is not safe to stop", async ({ page }) => {
  await page.goto("/ceph/osds");
  await chooseWithKeys(page, "osd.0", "Details");
  await expect(page.getByRole("dialog")).toContainText("bluestore");
  await review(page, "ceph-osd-details");
  await page.keyboard.press("Escape");
  await chooseWithKeys(page, "osd.0", "Deep scrub");
  await expect(page.getByText("Requested a scrub of osd.0")).toBeVisible();

  await chooseWithKeys(page, "osd.2", "Stop");
  await expect(page.getByText("All data stays available")).toBeVisible();
  await finish(page, "Stop");
  await expect(finishedTask(page, "Stop osd.2")).toBeVisible();
  await expect(row(page, "osd.2")).toContainText("Stopped");
  await chooseWithKeys(page, "osd.1", "Stop");
  await expect(page.getByText("This would block guest I/O")).toBeVisible();
  await expect(button(page, "Stop")).toBeDisabled();
  await review(page, "ceph-osd-stop");
  await finish(page, "Cancel");

  await chooseWithKeys(page, "osd.2", "Mark out");
  await finish(page, "Mark out");
  await expect(row(page, "osd.2")).toContainText("StoppedOut");
  await review(page, "ceph-osds");
  await chooseWithKeys(page, "osd.2", "Start");
  await expect(row(page, "osd.2")).toContainText("UpOut");
  await chooseWithKeys(page, "osd.2", "Mark in");
  await expect(row(page, "osd.2")).toContainText("UpIn");
});

test("an OSD that Ceph needs is destroyed only by force, and its disk can be used again", async ({ page }) => {
  await page.goto("/ceph/osds");
  await expect(row(page, "osd.2")).toContainText("/dev/");
  const node = await row(page, "osd.2").getByRole("link").innerText();
  const disk = await row(page, "osd.2").getByText("/dev/").innerText();
  await chooseWithKeys(page, "osd.2", "Destroy");
  await expect(page.getByText("Ceph still needs this OSD")).toBeVisible();
  await page.getByLabel("Type osd.2 to confirm").fill("osd.2");
  await expect(button(page, "Destroy")).toBeDisabled();
  await page.getByLabel("Destroy it anyway").check();
  await review(page, "ceph-osd-destroy");
  await finish(page, "Destroy");
  await expect(finishedTask(page, "Destroy osd.2")).toBeVisible();
  await expect(row(page, "osd.2")).toHaveCount(0);

  await page.getByRole("button", { name: "Create OSD" }).press("Enter");
  await page.getByRole("dialog").getByLabel("Node").selectOption(node);
  await page.getByRole("checkbox", { name: disk }).check();
  await review(page, "ceph-osd-create");
  await finish(page, "Create");
  await expect(row(page, "osd.2")).toContainText("UpIn");
});

test("a pool is created, edited and destroyed", async ({ page }) => {
  await page.goto("/ceph/pools");
  await expect(row(page, "rbd")).toContainText("3, at least 2");
  await page.getByRole("button", { name: "Create pool" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("rbd");
  await button(page, "Create").click();
  await expect(page.getByText("A pool with this name already exists.")).toBeVisible();
  await page.getByRole("dialog").getByLabel("Name").fill("scratch");
  await page.getByRole("dialog").getByLabel("Placement groups").fill("8");
  await page.getByLabel("Scaling").selectOption("off");
  await review(page, "ceph-pool-create");
  await finish(page, "Create");
  await expect(row(page, "scratch")).toContainText("Manual");

  await chooseWithKeys(page, "scratch", "Edit");
  await page.getByLabel("Replicas (size)").fill("2");
  await finish(page, "Save");
  await expect(row(page, "scratch")).toContainText("2, at least 2");
  await review(page, "ceph-pools");

  await chooseWithKeys(page, "scratch", "Destroy");
  await page.getByLabel("Type scratch to confirm").fill("scratch");
  await finish(page, "Destroy");
  await expect(row(page, "scratch")).toHaveCount(0);
  expect(await rootApi("get", "/storage")).not.toContainEqual(expect.objectContaining({ storage: "scratch" }));
});

test("a pool is found and added as an RBD storage", async ({ page }) => {
  await rootApi("post", "/nodes/n1/ceph/pool", { name: "spare", pg_num: 8, add_storages: 0 });
  try {
    await page.goto("/storage");
    await page.getByRole("button", { name: "Add storage" }).click();
    const form = page.getByRole("dialog");
    await form.getByLabel("Type").selectOption("rbd");
    await submit(page, "Add", { Name: "e2e-rbd", Pool: "rbd" });
    const pool = form.getByRole("combobox", { name: "Pool" });
    await expect(pool).toHaveAccessibleDescription(/already uses/);
    await pool.fill("spa");
    await page.getByRole("option", { name: "spare" }).click();
    await review(page, "storage-add-rbd");
    await finish(page, "Add");
    await expect(row(page, "e2e-rbd").getByText("Active", { exact: true })).toBeVisible();
    expect(await rootApi("get", "/storage/e2e-rbd")).toMatchObject({ pool: "spare", username: "sauh.nodes" });
  } finally {
    await rootApi("delete", "/nodes/n1/ceph/pool/spare", { remove_storages: 1 });
  }
});

test("the CRUSH tree shows racks, and the log can be filtered", async ({ page }) => {
  await page.goto("/ceph/crush");
  await chooseWithKeys(page, "n1", "Set rack");
  await page.getByRole("dialog").getByRole("combobox").fill("r1");
  await finish(page, "Save");
  await expect(page.getByRole("row", { name: /^r1 Rack 1 of 1 up/ })).toBeVisible();
  await review(page, "ceph-crush");
  await page.getByRole("button", { name: "View CRUSH map" }).press("Enter");
  await expect(page.getByRole("dialog")).toContainText("rack r1");

  await page.goto("/ceph/log");
  await expect(page.getByRole("cell", { name: "Info", exact: true }).first()).toBeVisible();
  await expect(page.getByRole("cell", { name: /noout flag/ }).first()).toBeVisible();
  await review(page, "ceph-log");
  await page.getByRole("radiogroup").getByText("Warning").click();
  await expect(page.getByRole("cell", { name: "Warning", exact: true }).first()).toBeVisible();
  await expect(page.getByRole("cell", { name: "Info", exact: true })).toHaveCount(0);
});

test("monitors can be started while Ceph is unreachable", async ({ page }) => {
  await page.goto("/ceph/monitors");
  await chooseWithKeys(page, "mgr.n3", "Destroy");
  await finish(page, "Destroy");
  await expect(finishedTask(page, "Destroy mgr.n3")).toBeVisible();
  await page.getByRole("button", { name: "Create manager" }).press("Enter");
  await finish(page, "Create");
  await expect(row(page, "mgr.n3")).toContainText(/Active|Standby/);

  await chooseWithKeys(page, "mon.n3", "Stop");
  await finish(page, "Stop");
  await expect(finishedTask(page, "Stop mon.n3")).toBeVisible();
  await expect(row(page, "mon.n3")).toContainText("Stopped");
  await review(page, "ceph-monitors");
  await chooseWithKeys(page, "mon.n2", "Stop");
  await page.getByLabel("Continue anyway").check();
  await finish(page, "Stop");
  await expect(page.getByText("Ceph is unreachable")).toBeVisible();
  await review(page, "ceph-unreachable");
  for (const monitor of ["mon.n2", "mon.n3"]) await chooseWithKeys(page, monitor, "Start");
  await expect(page.getByText("In quorum", { exact: true })).toHaveCount(3);
  await expect(page.getByText("Ceph is unreachable")).toBeHidden();
});

test("only root can create and destroy OSDs", async ({ page, context }) => {
  await logIn(context, "admin@pve");
  await page.goto("/ceph/osds");
  await page.getByRole("button", { name: "Actions for osd.0" }).click();
  await expect(page.getByRole("menuitem", { name: "Mark out" })).toBeVisible();
  await expect(page.getByRole("menuitem", { name: "Destroy" })).toHaveCount(0);
  await expect(page.getByRole("button", { name: "Create OSD" })).toHaveCount(0);
});

test("after its removal, Ceph is not set up, and missing packages are listed", async ({ page }) => {
  await removeCeph();
  await page.goto("/ceph");
  await expect(page.getByText("Ceph is not set up in this cluster")).toBeVisible();
  await expect(page.getByText("packages are missing")).toBeHidden();

  // Lab nodes share the host's packages, so one node's response is changed instead.
  await rewrite(page, "/nodes/n2/ceph/status?local=1", (state) => ({ ...state, installed: false }));
  await expect(page.getByText("The Ceph packages are missing on n2")).toBeVisible();
  await expect(page.getByText("sauh ceph install")).toBeVisible();
  await review(page, "ceph-packages");
  await page.unrouteAll({ behavior: "ignoreErrors" });
});
