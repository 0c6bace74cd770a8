import type { Page, Route } from "@playwright/test";

import { expect, findGuest, removeGuests, review, rootApi, test } from "./support";
import { choose, finish, submit } from "./support/page";

const hostile = `<img src=x onerror="document.title='run'"> {{name}} $t(Name) <b>bold</b>`;

const status = (page: Page) => page.locator("h1 + span");

test.beforeEach(async () => {
  await removeGuests(151, 150);
  await rootApi("post", "/nodes/n1/qemu", {
    vmid: 150,
    name: "app",
    memory: 64,
    tags: "prod;web",
    virtio0: "nas:1,format=qcow2",
  });
});
test.afterAll(() => removeGuests(151, 150));

test("the summary shows usage, and notes are rendered as plain text", async ({ page }) => {
  await page.goto("/guests/100");
  await expect(page.getByRole("figure", { name: "Memory" }).locator("canvas")).toBeVisible();
  await review(page, "guest-summary");

  await page.goto("/guests/150");
  await page.getByRole("button", { name: "Edit notes" }).click();
  await page.getByRole("textbox", { name: "Notes" }).fill(hostile);
  await submit(page, "Save");
  const notes = page.getByRole("region", { name: "Notes" });
  await expect(notes.getByText(hostile)).toBeVisible();
  await expect(notes.locator("img, b")).toHaveCount(0);
});

test("power actions change the state and appear in the task log", async ({ page }) => {
  await page.goto("/guests/150");
  await page.getByRole("button", { name: "Start", exact: true }).click();
  await expect(status(page)).toHaveText("Running");
  await choose(page, "app (150)", "Pause");
  await expect(status(page)).toHaveText("Paused");
  await page.getByRole("button", { name: "Resume", exact: true }).click();
  await expect(status(page)).toHaveText("Running");
  await choose(page, "app (150)", "Stop");
  await expect(page.getByRole("dialog", { name: "Stop app (150)?" })).toBeVisible();
  await submit(page, "Stop");
  await expect(status(page)).toHaveText("Stopped");

  await page.getByRole("button", { name: /^Task log/ }).click();
  await page
    .getByRole("table", { name: "Recent tasks" })
    .getByRole("row", { name: /^Start app/ })
    .first()
    .getByRole("link", { name: "Start" })
    .click();
  await expect(page.getByRole("group", { name: "Log" })).toContainText("TASK OK");
  await review(page, "task");
});

test("snapshots are taken, rolled back and deleted", async ({ page }) => {
  await page.goto("/guests/150/snapshots");
  await expect(page.getByText("No snapshots")).toBeVisible();
  await page.getByRole("button", { name: "Take snapshot" }).click();
  await page.getByLabel("Name", { exact: true }).fill("1 bad name");
  await page.getByLabel("Description").fill(hostile);
  await submit(page, "Take snapshot");
  await expect(page.getByLabel("Name", { exact: true })).toHaveAttribute("aria-invalid", "true");
  await expect(page.getByLabel("Description")).toHaveValue(hostile);
  await review(page, "snapshot-error");
  await page.getByLabel("Name", { exact: true }).fill("before");
  await submit(page, "Take snapshot");
  await expect(page.getByRole("row", { name: /before/ })).toContainText(hostile);
  await expect(page.getByText("Done.")).toBeVisible();
  await review(page, "snapshots");

  await rootApi("put", "/nodes/n1/qemu/150/config", { memory: 96 });
  await choose(page, "before", "Roll back");
  await submit(page, "Roll back");
  await expect.poll(async () => (await findGuest(150)).memory_mib).toBe(64);
  await expect.poll(async () => (await findGuest(150)).lock).toBeUndefined();
  await choose(page, "before", "Delete");
  await submit(page, "Delete");
  await expect(page.getByText("No snapshots")).toBeVisible();
});

test("a failure is reported after its dialog was closed", async ({ page }) => {
  await rootApi("put", "/nodes/n1/qemu/150/config", { protection: 1 });
  try {
    await page.goto("/guests/150");
    const held = new Promise<Route>((resolve) => void page.route("**/qemu/150?purge=1", resolve));
    await choose(page, "app (150)", "Destroy");
    await submit(page, "Destroy", { "Type 150 to confirm": "150" });
    const request = await held;
    await finish(page, "Cancel");
    await request.continue();
    await expect(page.getByRole("alert")).toContainText(/Destroy app.*protect/i);
  } finally {
    await rootApi("put", "/nodes/n1/qemu/150/config", { delete: "protection" });
  }
});

test("a template is cloned, and the clone destroyed", async ({ page }) => {
  await page.goto("/guests/150");
  await choose(page, "app (150)", "Convert to template");
  await submit(page, "Convert to template");
  await expect(status(page)).toHaveText("Template");
  await page.getByRole("button", { name: "Clone", exact: true }).click();
  await expect(page.getByLabel("Mode")).toBeVisible();
  await page.getByLabel("VM ID").fill("100");
  await submit(page, "Clone");
  await expect(page.getByLabel("VM ID")).toHaveAccessibleDescription(/already exists/);
  await review(page, "clone");
  await page.getByLabel("VM ID").fill("151");
  await page.getByRole("dialog").getByLabel("Node").selectOption("n2");
  await submit(page, "Clone");

  await page
    .getByRole("navigation", { name: "Resources" })
    .getByRole("link", { name: /app-clone/ })
    .click();
  await expect.poll(async () => (await findGuest(151)).lock).toBeUndefined();
  await expect.poll(async () => (await findGuest(151)).node).toBe("n2");
  await choose(page, "app-clone (151)", "Destroy");
  await expect(page.getByRole("list", { name: "Disks" })).toContainText("vm-151-disk-0");
  await expect(page.getByRole("button", { name: "Destroy" })).toBeDisabled();
  await page.getByLabel("Type 151 to confirm").fill("151");
  await review(page, "destroy");
  await submit(page, "Destroy");
  await expect(page).toHaveURL("/guests");
  expect(await findGuest(151)).toBeUndefined();
});
