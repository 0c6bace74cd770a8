import { expect, logIn, review, test } from "./support";
import { choose, dialog, finish, rewrite, submit } from "./support/page";

// The lab is shared with other specs, so the lost node and its guest exist only in the responses.
const guest = {
  vmid: 970,
  name: "<b>db</b>",
  node: "n3",
  at: 1_700_000_000,
  stopped: false,
  local_disks: ["tank:vm-970-disk-0"],
  shared_disks: [],
  replicas: ["n2"],
};

test.beforeEach(async ({ context }) => {
  await context.clearCookies();
  await logIn(context, "root@pam");
});
test.afterEach(({ page }) => page.unrouteAll({ behavior: "ignoreErrors" }));

test("the removal of an offline node lists its guests and needs its name", async ({ page }) => {
  await rewrite(page, "/cluster/resources*", (all) =>
    all.map((row) => (row.id === "node/n3" ? { ...row, status: "offline" } : row)),
  );
  const references = [{ what: "storage tank", command: "sauh storage set tank --nodes n2" }];
  await page.route("**/cluster/nodes/n3/removal*", (route) =>
    route.request().method() === "GET"
      ? route.fulfill({ json: { data: { node: "n3", guests: [guest], references } } })
      : route.continue(),
  );
  await page.goto("/nodes/n3");
  await page.getByRole("button", { name: "Remove from cluster" }).click();
  await expect(dialog(page)).toContainText("970 (<b>db</b>)");
  await expect(dialog(page)).toContainText("sauh storage set tank --nodes n2");
  await review(page, "node-remove");
  await dialog(page).getByRole("textbox").fill("n3");
  await submit(page, "Remove");
  await expect(dialog(page)).toContainText("Node n3 is online");
});

test("an orphaned guest is restored or discarded from the guest list", async ({ page }) => {
  await rewrite(page, "/sauh/orphans", () => [guest]);
  await page.goto("/guests");
  await expect(page.getByRole("table", { name: "Orphaned guests" })).toContainText("tank:vm-970-disk-0");
  await review(page, "orphans");
  await choose(page, "970 (<b>db</b>)", "Restore");
  await dialog(page).getByLabel("is powered off or reinstalled").check();
  await review(page, "orphan-restore");
  const sent = page.waitForRequest("**/nodes/n2/orphans/970/restore");
  await submit(page, "Restore", { Node: "n2" });
  expect((await sent).postData()).toMatch(/node-is-off\W+(1|true)/);
  await expect(dialog(page)).toContainText("Guest 970 is not orphaned");
  await dialog(page).getByRole("button", { name: "Cancel" }).click();
  await expect(page.getByRole("dialog")).toHaveCount(0);

  await choose(page, "970 (<b>db</b>)", "Discard");
  await dialog(page).getByRole("textbox").fill("970");
  await submit(page, "Discard");
  await expect(dialog(page)).toContainText("Guest 970 is not orphaned");
});

test("a node's certificate is renewed", async ({ page }) => {
  await page.goto("/nodes/n2/certificates");
  const fingerprint = page.getByRole("region", { name: "Cluster certificate" }).getByText(/^(\w\w:){31}\w\w$/);
  const before = await fingerprint.innerText();
  await page.getByRole("button", { name: "Renew", exact: true }).click();
  await finish(page, "Renew");
  await expect(fingerprint).not.toHaveText(before);
});
