import type { Page } from "@playwright/test";

import { enableHa, expectHaStatus } from "./steps/ha";
import { countClicks, expect, findGuest, lab, removeGuests, review, rootApi, test } from "./support";
import { choose, dialog, submit, toggleAdvanced } from "./support/page";

const [shop, ledger, worker, archive] = [900, 901, 902, 903];

const row = (page: Page, text: string) => page.getByRole("main").getByRole("row").filter({ hasText: text });

const haStatus = () => rootApi("get", "/sauh/ha/status");
const resource = async (vmid: number) => (await haStatus()).services.find(({ sid }) => sid === `vm:${vmid}`);

async function create(vmid: number, name: string, node: string, params = {}): Promise<void> {
  await rootApi("post", `/nodes/${node}/qemu`, { vmid, name, memory: 64, ...params });
}

/** Creates an HA-managed guest on n3. */
async function createManaged(vmid: number, name: string): Promise<void> {
  await create(vmid, name, "n3");
  await rootApi("post", "/cluster/ha/resources", { sid: `vm:${vmid}` });
  await expect.poll(async () => (await resource(vmid)).status).toBe("started");
}

test.beforeAll(() => removeGuests(shop, ledger, worker, archive));
test.afterEach(async () => {
  const status = await haStatus();
  if (status.disarm) await rootApi("post", "/cluster/ha/status/arm-ha");
  await removeGuests(shop, ledger, worker, archive).finally(() => rootApi("delete", "/sauh/ha/nodes/n3/maintenance"));
});

test("enabling HA takes two clicks and keeps the guest's state", async ({ page }) => {
  await create(shop, "shop", "n3", { start: 1 });
  await page.goto(`/guests/${shop}`);
  const clicks = await countClicks(page);
  await enableHa(page);
  expect(await clicks()).toBe(2);
  await expectHaStatus(page, shop, "Started");
  await expect(page.getByRole("table", { name: "Recovery targets" })).toContainText("First choice");
  await expect(page.getByRole("region", { name: "Protection" })).toContainText(/Protected.*n[12].*No data is lost/);
  await review(page, "ha-guest");

  await page.getByRole("region", { name: "Settings" }).getByRole("button", { name: "Edit" }).click();
  await dialog(page).getByLabel("Start after").fill("vm:999");
  await submit(page, "Save");
  await expect(dialog(page).getByLabel("Start after")).toHaveAccessibleDescription(/not an HA resource/);
  await review(page, "ha-edit");
  await dialog(page).getByLabel("Start after").clear();
  await dialog(page).getByLabel("Restart attempts").fill("3");
  await submit(page, "Save");
  await expect(dialog(page)).toBeHidden();
  expect(await resource(shop)).toMatchObject({ state: "started", max_restart: 3 });

  await create(ledger, "ledger", "n2");
  await page.goto("/ha");
  await page.getByRole("button", { name: "Add resource" }).click();
  await dialog(page).getByRole("combobox", { name: "Guest" }).fill("ledger");
  await page.getByRole("option", { name: "ledger (901)" }).click();
  await submit(page, "Enable HA");
  await expect(row(page, "ledger")).toContainText(/Stopped.*Stopped/);
  await review(page, "ha-resources");
  await choose(page, "shop (900)", "Remove from HA");
  await submit(page, "Remove");
  await expect(row(page, "shop")).toHaveCount(0);
  expect((await findGuest(shop)).status).toBe("running");
});

test("HA replicates a local disk, and an error can be cleared", async ({ page }) => {
  const storage = "ha-local";
  const path = "/var/lib/sauh/ha-local";
  for (const node of ["n1", "n2", "n3"]) await lab("exec", node, "--", "mkdir", "-p", path);
  await rootApi("post", "/storage", { storage, type: "dir", path, content: "images" });
  try {
    await create(archive, "archive", "n2", { virtio0: `${storage}:1` });
    await page.goto(`/guests/${archive}/ha`);
    await page.getByRole("button", { name: "Enable HA" }).last().click();
    await expect(dialog(page)).toContainText("Enabling HA replicates virtio0 (ha-local) synchronously");
    await review(page, "ha-enable");
    await submit(page, "Enable HA");
    await expect(dialog(page)).toBeHidden();
    expect(await rootApi("get", `/cluster/replication/${archive}-0`)).toMatchObject({ mode: "sync" });
  } finally {
    await removeGuests(archive);
    await expect
      .poll(() => rootApi("get", "/cluster/replication"))
      .not.toContainEqual(expect.objectContaining({ guest: archive }));
    await rootApi("delete", `/storage/${storage}`);
  }

  await create(ledger, "ledger", "n2", { net0: "virtio,bridge=vmbr99" });
  await rootApi("post", "/cluster/ha/resources", { sid: `vm:${ledger}`, max_restart: 0, max_relocate: 0 });
  await expectHaStatus(page, ledger, "Error");
  await rootApi("put", `/nodes/n2/qemu/${ledger}/config`, { delete: "net0" });
  await page.getByRole("button", { name: "Clear error" }).click();
  await submit(page, "Clear error and start");
  await expect(dialog(page)).toBeHidden();
  await expectHaStatus(page, ledger, "Started");
});

test("rules are created, edited and deleted, and the plan follows them", async ({ page }) => {
  await createManaged(shop, "shop");
  await create(ledger, "ledger", "n2");
  await rootApi("post", "/cluster/ha/resources", { sid: `vm:${ledger}`, state: "stopped" });
  const pick = async (...names: string[]) => {
    await dialog(page).getByRole("combobox", { name: "Guests" }).click();
    for (const name of names) await page.getByRole("option", { name }).click();
    await dialog(page).getByRole("heading").click();
  };
  await page.goto("/ha/rules");
  await page.getByRole("button", { name: "Create rule" }).click();
  await dialog(page).getByLabel("Name").fill("shop-home");
  await pick("shop (900)");
  await submit(page, "Create");
  await expect(dialog(page)).toContainText("This field is required.");
  await dialog(page).getByRole("checkbox", { name: "n3" }).check();
  await dialog(page).getByLabel("Priority of n3").fill("2");
  await review(page, "ha-rule-dialog");
  await submit(page, "Create");
  await expect(row(page, "shop-home")).toContainText("Prefer n3 (priority 2)");

  await choose(page, "shop-home", "Edit");
  await dialog(page).getByLabel("Priority of n3").clear();
  await dialog(page).getByLabel("Strict").check();
  await submit(page, "Save");
  await expect(row(page, "shop-home")).toContainText("Run only on n3");

  await page.getByRole("button", { name: "Create rule" }).click();
  await dialog(page).getByLabel("Name").fill("apart");
  await dialog(page).getByLabel("Type").selectOption("negative");
  await pick("shop (900)", "ledger (901)");
  await submit(page, "Create");
  await expect(row(page, "apart")).toContainText("Keep on different nodes");
  await choose(page, "apart", "Disable");
  await expect(row(page, "apart")).toContainText("Disabled");
  await review(page, "ha-rules");

  await page.getByRole("link", { name: "What if" }).click();
  await page.getByRole("checkbox", { name: "n3" }).check();
  await expect(row(page, "shop")).toContainText(/Stranded.*shop-home/);

  await page.getByRole("link", { name: "Rules" }).click();
  await choose(page, "shop-home", "Delete");
  await submit(page, "Delete");
  await expect(row(page, "shop-home")).toHaveCount(0);
  await page.goto("/ha/what-if?nodes=n3");
  await expect(row(page, "shop")).toContainText(/Starts on n[12]/);
  await page.getByRole("checkbox", { name: "n2" }).check();
  await expect(page.getByRole("group", { name: "Quorum" })).toContainText("Lost");
  await review(page, "ha-what-if");
});

test("an unprotected guest appears wherever HA is summarized", async ({ page }) => {
  await createManaged(shop, "shop");
  await createManaged(ledger, "ledger");
  const rule = { rule: "shop-home", type: "node-affinity", resources: `vm:${shop}`, nodes: "n3", strict: 1 };
  await rootApi("post", "/cluster/ha/rules", rule);
  try {
    await page.goto("/ha");
    await page.getByRole("button", { name: "Check now" }).click();
    await expect(page.getByText("The verdicts are up to date")).toBeVisible();
    await expect(row(page, "shop (900)")).toContainText(/Unprotected.*shop-home/);
    await expect(row(page, "ledger")).toContainText(/Protected.*Recovery on n[12]\. No data is lost/);
    await expect(page.getByRole("group", { name: "Unprotected" })).toContainText("1");
    await expect(page.getByRole("group", { name: "Failure tolerance" })).toContainText("None");
    await review(page, "ha-verdicts");

    await page.goto(`/guests/${shop}/ha`);
    await expect(page.getByRole("region", { name: "Protection" })).toContainText(/Unprotected.*shop-home/);
    await review(page, "ha-guest-unprotected");

    await page.goto("/");
    await expect(page.getByText("1 HA guest is unprotected")).toBeVisible();
    await expect(page.getByRole("region", { name: "Health checks" })).toContainText("HA guests are unprotected");
    await review(page, "overview-unprotected");
  } finally {
    await rootApi("delete", "/cluster/ha/rules/shop-home");
  }
});

test("HA is disarmed and armed", async ({ page }) => {
  await page.goto("/ha");
  await page.getByRole("button", { name: "Disarm HA" }).click();
  await review(page, "ha-disarm");
  await submit(page, "Disarm HA");
  await expect(page.getByText(/^Disarmed until/)).toBeVisible();
  expect((await haStatus()).disarm).toBe("freeze");
  await page.getByRole("button", { name: "Arm HA", exact: true }).click();
  await expect(page.getByText("Armed", { exact: true })).toBeVisible();
});

test.describe("as root", () => {
  test.use({ user: "root@pam" });
  test.afterEach(() => rootApi("delete", "/sauh/ha/fence/methods/spare").catch(() => {}));

  test("fence devices are tested, added, edited and deleted", async ({ page }) => {
    const device = async (name: string) =>
      (await rootApi("get", "/sauh/ha/fence")).devices.find(({ id }) => id === name)?.values;
    await page.goto("/ha/fencing");
    await choose(page, "redfish: n2-bmc (n2)", "Test");
    await submit(page, "Run test");
    await expect(dialog(page)).toContainText("redfish: n2-bmc passed the test");
    await review(page, "ha-fence-test");
    await submit(page, "Cancel");

    const bmc = await device("n3-bmc");
    await page.getByRole("button", { name: "Add fence device" }).click();
    await dialog(page).getByLabel("Name").fill("spare");
    await dialog(page).getByLabel("Node").selectOption("n3");
    await dialog(page).getByLabel("BMC address").fill(bmc.address);
    await dialog(page).getByLabel("User").fill("operator");
    await dialog(page).getByLabel("Password", { exact: true }).fill("write-only");
    await dialog(page).getByLabel("Disable this device").check();
    const fingerprint = dialog(page).getByLabel("Certificate fingerprint");
    await fingerprint.fill("AB:CD");
    await submit(page, "Add");
    await expect(fingerprint).toHaveAccessibleDescription(/Invalid SHA-256/);
    await review(page, "ha-fence-dialog");
    await fingerprint.fill(bmc.fingerprint);
    await submit(page, "Add");
    await expect(row(page, "spare")).toContainText("Disabled");
    await review(page, "ha-fencing");

    await choose(page, "redfish: spare (n3)", "Edit");
    await expect(dialog(page).getByLabel("Password", { exact: true })).toHaveValue("");
    await toggleAdvanced(page);
    await dialog(page).getByLabel("Order").fill("first");
    await toggleAdvanced(page);
    await submit(page, "Save");
    await expect(dialog(page).getByLabel("Order")).toBeFocused();
    await dialog(page).getByLabel("Order").fill("2");
    await submit(page, "Save");
    await expect(dialog(page)).toBeHidden();
    expect(await device("spare")).toMatchObject({ order: "2", disable: "1", "password-file": "priv/fence/spare" });
    await choose(page, "redfish: spare (n3)", "Delete");
    await submit(page, "Delete");
    await expect(row(page, "spare")).toHaveCount(0);
  });
});

test("maintenance shows its plan, drains the node and ends", async ({ page }) => {
  await createManaged(shop, "shop");
  await create(worker, "worker", "n3", { start: 1 });
  const treeNode = page.getByRole("navigation", { name: "Resources" }).getByRole("link", { name: "Online n3" });
  const planned = (name: string) => dialog(page).getByRole("row").filter({ hasText: name });
  await rootApi("post", "/cluster/ha/rules", {
    rule: "shop-home",
    type: "node-affinity",
    resources: `vm:${shop}`,
    nodes: "n3",
    strict: 1,
  });
  await page.goto("/ha");
  await row(page, "n3").getByRole("button", { name: "Enter maintenance" }).click();
  await expect(planned("shop")).toContainText(/Blocked.*shop-home/);
  await expect(planned("worker")).toContainText("Stays: not HA-managed");
  await dialog(page).getByLabel("Also migrate").check();
  await expect(planned("worker")).toContainText(/Migrates to n[12]/);
  await review(page, "ha-maintenance-plan");

  await rootApi("delete", "/cluster/ha/rules/shop-home");
  await expect(planned("shop")).toContainText(/(Migrates to|Restarts on) n[12]/);
  await submit(page, "Enter maintenance");
  await expect(planned("shop")).toContainText(/Now on n[12]/);
  await expect(planned("worker")).toContainText(/Now on n[12]/);
  await expect(dialog(page)).toContainText("No guests run on n3");
  await expect(treeNode).toContainText("Maintenance");
  await review(page, "ha-maintenance-done");
  await submit(page, "Leave maintenance");
  await expect(treeNode).not.toContainText("Maintenance");
  await expect.poll(() => resource(shop)).toMatchObject({ node: "n3", status: "started" });
  expect((await findGuest(worker)).node).not.toBe("n3");
});

test("a power loss appears in the overview and as a failover timeline", async ({ page }) => {
  await createManaged(shop, "shop");
  await createManaged(ledger, "ledger");
  await createManaged(worker, "worker");
  const rule = { rule: "worker-home", type: "node-affinity", resources: `vm:${worker}`, nodes: "n3", strict: 1 };
  await rootApi("post", "/cluster/ha/rules", rule);
  const before = (await rootApi("get", "/sauh/ha/status", { failovers: 1 })).failovers?.[0]?.fenced_ms ?? 0;
  await page.goto("/ha/failovers");
  try {
    await lab("power", "n3", "off");
    const latest = async () => (await rootApi("get", "/sauh/ha/status", { failovers: 1 })).failovers?.[0];
    await expect.poll(async () => (await latest())?.fenced_ms ?? 0).toBeGreaterThan(before);
    const timeline = page.getByRole("region", { name: "Failover of n3" }).first();
    await expect(timeline).toContainText(/n3 stopped responding.*n3 was fenced/);
    // On a slow machine, the lease can expire before the fence device responds.
    await expect(timeline).toContainText((await latest()).method ? "n3-bmc (Redfish)" : "Its lease ended");
    await expect(timeline).toContainText(/shop \(900\) was recovered to n[12].*shop \(900\) started on n[12]/);
    await expect(timeline).toContainText(/guests started within/);
    await expect(timeline.getByRole("alert")).toContainText(/1 guest stayed down.*worker \(902\).*worker-home/);
    await review(page, "ha-failovers");

    await page.goto("/");
    await expect(page.getByRole("region", { name: "Node n3" })).toContainText("was fenced");
    await expect(page.getByRole("group", { name: "Failure tolerance" })).toContainText("would break quorum");
    await expect(page.getByText("1 HA guest is down")).toBeVisible();
    await review(page, "overview-node-down");
  } finally {
    await lab("power", "n3", "on");
    const state = async () => (await haStatus()).nodes.find(({ node }) => node === "n3").state;
    await expect.poll(state, { timeout: 120_000 }).toBe("online");
    await rootApi("delete", "/cluster/ha/rules/worker-home");
  }
});
