import { expect, findGuest, logIn, removeGuests, review, rootApi, sauh, test } from "./support";
import { closeMenu } from "./support/page";

const ids = [200, 201, 202, 203];
const pool = "guestlist";
const auditor = { userid: "guestlist@pve", password: "only-for-this-test" };

async function cleanUp() {
  await removeGuests(...ids);
  if ((await rootApi("get", "/pools")).some(({ poolid }) => poolid === pool)) await rootApi("delete", `/pools/${pool}`);
  if ((await rootApi("get", "/access/users")).some(({ userid }) => userid === auditor.userid))
    await rootApi("delete", `/access/users/${auditor.userid}`);
}

// The guests have no disks, so they start and migrate quickly.
test.beforeAll(async () => {
  await cleanUp();
  await rootApi("post", "/pools", { poolid: pool });
  const create = (node: string, vmid: number, name: string, more = {}) =>
    rootApi("post", `/nodes/${node}/qemu`, { vmid, name, memory: 64, pool, ...more });
  await create("n1", 200, "shop-web", {
    tags: "shop;frontend",
    net0: "virtio=BC:24:11:00:C8:01,bridge=vmbr0",
    ipconfig0: "ip=192.0.2.20/24,ip6=2001:db8::20/64",
  });
  await create("n2", 201, "shop-db", { tags: "shop", "ha-managed": 1 });
  await create("n1", 202, "reports");
  await create("n1", 203, "debian-base");
  await rootApi("post", "/nodes/n1/qemu/203/template");
});
test.afterAll(cleanUp);

const rowsOf = (page) => page.getByRole("table", { name: "Guests" }).locator("[role=row]:has([role=cell])");
const namesOf = (page) => rowsOf(page).locator("[data-column=name] a");
const box = (page, name: string) => page.getByRole("checkbox", { name: `Select ${name}` });

function bulk(page) {
  const dialog = page.getByRole("dialog");
  const statuses = rowsOf(page).locator("[data-column=status]");
  const open = (name: string) =>
    page.getByRole("group", { name: "Actions for the selected guests" }).getByRole("button", { name }).click();
  const submit = (name: string) => dialog.getByRole("button", { name, exact: true }).click();
  const done = (title: string) =>
    expect(page.getByRole("status").filter({ hasText: title }).last()).toContainText("Done.");

  return { dialog, statuses, open, submit, done };
}

test("search, filters and the sort order are kept in the URL", async ({ page }) => {
  await page.goto("/guests");
  const names = namesOf(page);
  await page.getByLabel("Pool", { exact: true }).selectOption(pool);
  await expect(names).toHaveText(["shop-web", "shop-db", "reports", "debian-base"]);
  await expect(rowsOf(page).first()).toContainText("192.0.2.20");

  const search = page.getByRole("searchbox", { name: "Filter guests" });
  for (const text of ["frontend", "200", "192.0.2.2", "2001:db8::20", "bc-24-11-00-c8-01"]) {
    await search.fill("reports");
    await expect(names).toHaveText(["reports"]);
    await search.fill(text);
    await expect(names, text).toHaveText(["shop-web"]);
  }
  await search.fill("shop");
  await page.getByRole("button", { name: "Name", exact: true }).click();
  await page.reload();
  await expect(names).toHaveText(["shop-db", "shop-web"]);
  await expect(search).toHaveValue("shop");

  await page.getByLabel("Templates", { exact: true }).selectOption("only");
  await expect(page.getByText("No guests match")).toBeVisible();
  await page.getByRole("button", { name: "Clear search and filters" }).click();
  await expect(page).toHaveURL(/\/guests\?sort=name$/);
});

test("a node's tab lists only its guests", async ({ page }) => {
  await page.goto(`/nodes/n2/guests?pool=${pool}`);
  await expect(namesOf(page)).toHaveText(["shop-db"]);
  await review(page, "guestlist-node");
});

test("rows are selected with the mouse and the keyboard", async ({ page }) => {
  await page.goto(`/guests?pool=${pool}`);
  await box(page, "shop-web").click();
  await box(page, "reports").click({ modifiers: ["Shift"] });
  await expect(page.getByText("3 selected")).toBeVisible();
  await page.keyboard.press("Escape");
  await page.keyboard.press("Home");
  await expect(box(page, "shop-web")).toBeFocused();
  await page.keyboard.press("Shift+ArrowDown");
  await expect(page.getByText("2 selected")).toBeVisible();
  await page.keyboard.press("Control+a");
  await expect(page.getByText("4 selected")).toBeVisible();
  await page.getByRole("searchbox", { name: "Filter guests" }).fill("reports");
  await expect(page.getByText("1 selected")).toBeVisible();

  await page.getByRole("button", { name: "Actions for reports (202)" }).click();
  await expect(page.getByRole("menuitem", { name: "Start" })).toBeVisible();
  await closeMenu(page);
  await expect(page.getByRole("button", { name: "Actions for reports (202)" })).toBeFocused();
});

test("bulk actions start, migrate and stop the selected guests", async ({ page }) => {
  await page.goto(`/guests?pool=${pool}`);
  const { dialog, statuses, open, submit, done } = bulk(page);
  await box(page, "all listed guests").check();
  await open("Start");
  await expect(dialog.getByRole("listitem")).toHaveText([/shop-web \(200\)/, /shop-db \(201\)/, /reports \(202\)/]);
  await expect(dialog).toContainText("1 other selected guest is skipped");
  await submit("Start");
  await expect(statuses).toHaveText(["Running", "Running", "Running", "Template"]);
  await box(page, "debian-base").uncheck();
  await box(page, "shop-db").uncheck();
  await review(page, "guestlist");

  await open("Migrate");
  await dialog.getByLabel("Target node").selectOption("n3");
  await dialog.getByLabel("Guests at a time").fill("65");
  await submit("Migrate");
  await expect(dialog.getByLabel("Guests at a time")).toHaveAccessibleDescription(/maximum value of 64/);
  await review(page, "guestlist-migrate");
  await dialog.getByLabel("Guests at a time").fill("2");
  await submit("Migrate");
  await done("Migrate: 2 guests");
  await expect(rowsOf(page).locator("[data-column=node]")).toHaveText(["n3", /n\d/, "n3", "n1"]);

  // Without an operating system, a guest ignores the request to shut down.
  await open("Shut down");
  await dialog.getByLabel("Timeout (seconds)").fill("1");
  await submit("Shut down");
  await expect(page.getByRole("alert")).toContainText("2 of 2 guests failed (200, 202)");
  await page.getByRole("alert").getByRole("button", { name: "Dismiss" }).click();

  await box(page, "shop-db").check();
  await open("Stop");
  await expect(dialog.getByRole("heading")).toHaveText("Stop 3 guests?");
  await submit("Stop");
  await expect(statuses).toHaveText(["Stopped", "Stopped", "Stopped", "Template"]);
  expect((await findGuest(201)).hastate).toBe("stopped");
  expect(await sauh("vm", "bulk", "stop", "--tag", "frontend")).toContain("skipped: it is not running");
});

test("a paused guest is shown as paused, and Start resumes it", async ({ page }) => {
  await sauh("vm", "start", "202");
  await page.goto(`/guests?pool=${pool}&q=reports`);
  const { statuses, open, submit } = bulk(page);
  await box(page, "reports").check();
  for (const [action, status] of [
    ["Pause", "Paused"],
    ["Start", "Running"],
  ]) {
    await open(action);
    await submit(action);
    await expect(statuses).toHaveText([status]);
  }
});

test("a read-only user sees the permitted guests and no actions", async ({ page, context }) => {
  await rootApi("post", "/access/users", auditor);
  await rootApi("put", "/access/acl", { path: "/vms/200", users: auditor.userid, roles: "PVEAuditor" });
  await logIn(context, auditor.userid, auditor.password);
  await page.goto("/guests");
  await expect(namesOf(page)).toHaveText(["shop-web"]);
  await expect(rowsOf(page)).toContainText("192.0.2.20");
  await expect(page.getByRole("checkbox")).toHaveCount(0);
  await expect(rowsOf(page).getByRole("button")).toHaveCount(0);
});
