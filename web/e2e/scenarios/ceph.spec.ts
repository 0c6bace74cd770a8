import { setUpCeph } from "../steps/ceph";
import { migrate } from "../steps/migration";
import { createProbe, enableHaFromSummary, expectProbeAnswers } from "../steps/probe";
import { expect, findGuest, review, rootApi, test } from "../support";

test.use({ user: "root@pam" });

test("from spare disks to an HA guest that migrates on Ceph", async ({ page }) => {
  await setUpCeph(page, "rbd");
  const vmid = await createProbe(page, "rbd");
  await enableHaFromSummary(page);
  await migrate(page, "n2");
  expect(await findGuest(vmid)).toMatchObject({ node: "n2", status: "running", hastate: "started" });
  expect((await rootApi("get", `/nodes/n2/qemu/${vmid}/config`)).virtio0).toMatch(/^rbd:/);
  await expectProbeAnswers();
  await page.getByRole("link", { name: "Overview" }).click();
  await expect(page.getByRole("heading", { name: "Overview" })).toBeVisible();
  await expect(page.getByRole("main")).toContainText(/Ceph\s*Healthy/);
  await review(page, "overview-ceph");
});
