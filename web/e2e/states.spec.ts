// Tests states that are brief or expensive to reach in a lab. They are mocked in the browser.
import { expect, removeGuests, review, rootApi, test } from "./support";
import { choose, dialog, rewrite } from "./support/page";

const vmid = 955;
const guestPath = `/nodes/n1/qemu/${vmid}`;

test.beforeAll(async () => {
  await removeGuests(vmid);
  await rootApi("post", "/nodes/n1/qemu", { vmid, name: "states", memory: 64, virtio0: "nas:0.0625" });
});
test.afterAll(() => removeGuests(vmid));
test.afterEach(({ page }) => page.unrouteAll({ behavior: "ignoreErrors" }));

test("the source and the target of a disk move are marked", async ({ page }) => {
  const target = `tank:vm-${vmid}-disk-0`;
  const task = {
    upid: "UPID:n1:1:1:1:qmmove:955:root@pam:",
    node: "n1",
    type: "qmmove",
    id: String(vmid),
    starttime: 1,
  };
  await rewrite(page, "/sauh/tasks", (list) => ({ ...list, tasks: [{ ...task, subject: "virtio0" }] }));
  await rewrite(page, `${guestPath}/status/current`, (status) => ({ ...status, "moving-to": target }));
  await rewrite(page, `${guestPath}/pending`, (rows) => [...rows, { key: "unused0", value: target }]);
  await page.goto(`/guests/${vmid}/hardware`);
  await expect(page.getByRole("row", { name: /Disk virtio0/ })).toContainText("Moving");
  await expect(page.getByRole("row", { name: /Target of the move/ })).toContainText("Moving");
  await expect(page.getByText("Unused disk")).toHaveCount(0);
  await review(page, "hardware-moving");
});

test("moving an HA guest's disk offers replication", async ({ page }) => {
  await rewrite(page, "/cluster/resources", (rows) =>
    rows.map((row) => (row.vmid === vmid ? { ...row, hastate: "stopped" } : row)),
  );
  await page.goto(`/guests/${vmid}/hardware`);
  await choose(page, "Disk virtio0", "Move to another storage");
  await dialog(page).getByRole("button", { name: "Move and replicate" }).click();
  await expect(page.getByRole("dialog")).toContainText(`Replicate states (${vmid})`);
});

test("an address conflict and unenforced limits are shown", async ({ page }) => {
  await rewrite(page, "/sauh/guests/addresses", () => [{ vmid, macs: [], ips: [], conflicts: ["10.0.0.7"] }]);
  await rewrite(page, `${guestPath}/status/current`, (status) => ({ ...status, "unenforced-limits": "swap,memory" }));
  await page.goto("/guests");
  await expect(page.getByRole("img", { name: "Another running guest also uses 10.0.0.7." })).toBeVisible();
  await review(page, "guests-conflict");
  await page.goto(`/guests/${vmid}`);
  await expect(page.getByRole("main")).toContainText(/Address conflict.*10.0.0.7.*can exceed them: swap, memory/);
  await review(page, "guest-warnings");
});

test("a replication job without disks offers its removal", async ({ page }) => {
  const job = { id: `${vmid}-0`, guest: vmid, jobnum: 0, source: "n1", target: "n2", last_sync: 0, needless: 1 };
  await rewrite(page, "/cluster/replication", () => [job]);
  await rewrite(page, "/nodes/n1/replication*", () => [job]);
  await page.goto(`/guests/${vmid}/replication`);
  await page.getByRole("button", { name: "Remove job" }).click();
  await expect(dialog(page)).toContainText("Its disks are not affected.");
});

for (const [qmpstatus, title] of [
  ["io-error", "Waiting for storage"],
  ["read-only", "A file system is read-only"],
]) {
  test(`the state ${qmpstatus} of a guest is shown`, async ({ page }) => {
    await rewrite(page, "/cluster/resources", (rows) =>
      rows.map((row) => (row.vmid === vmid ? { ...row, status: "running", qmpstatus } : row)),
    );
    await rewrite(page, `${guestPath}/status/current`, (status) => ({ ...status, status: "running", qmpstatus }));
    await page.goto(`/guests/${vmid}`);
    await expect(page.getByRole("main")).toContainText(title);
    await review(page, `guest-${qmpstatus}`);
    await expect(page.getByRole("main")).toContainText(title);
  });
}
