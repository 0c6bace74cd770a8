import { migrate } from "../steps/migration";
import { createProbe, enableHaFromSummary, expectProbeAnswers } from "../steps/probe";
import { waitForSync } from "../steps/replication";
import { countClicks, expect, findGuest, lab, review, rootApi, test } from "../support";
import { dialog, finish } from "../support/page";

test("from spare disks to a replicated HA guest that migrates and survives a power loss", async ({ page }) => {
  await page.goto("/nodes/n1/disks");
  await page.getByRole("button", { name: "Create ZFS pool" }).click();
  for (const node of ["n1", "n2", "n3"])
    await dialog(page)
      .getByRole("group", { name: `Disks on ${node}` })
      .getByRole("checkbox")
      .first()
      .check();
  await finish(page, "Create", { Name: "tank" });

  const vmid = await createProbe(page, "tank");
  const clicks = await countClicks(page);
  await page.getByRole("button", { name: "Add replication" }).click();
  await dialog(page).getByRole("radio", { name: "n2", exact: true }).click();
  await finish(page, "Create");
  expect(await clicks()).toBe(3);
  await waitForSync(page, vmid, "n2");

  await page.getByRole("link", { name: "Summary" }).click();
  await enableHaFromSummary(page);
  await migrate(page, "n2");
  expect(await findGuest(vmid)).toMatchObject({ node: "n2", status: "running", hastate: "started" });
  expect((await rootApi("get", `/nodes/n2/qemu/${vmid}/config`)).virtio0).toMatch(/^tank:/);
  await expectProbeAnswers();
  // The job now replicates in the opposite direction.
  await waitForSync(page, vmid, "n1");
  await review(page, "zfs-replicated-guest");

  await lab("power", "n2", "off");
  await page.getByRole("link", { name: "Summary" }).click();
  await expect(page.getByRole("region", { name: "Details" })).toContainText(/n1.*Started/);
  await expectProbeAnswers();
  await lab("power", "n2", "on");
  await page.goto("/nodes/n2/disks");
  await expect(page.getByRole("table", { name: "ZFS pools" }).getByRole("row", { name: /tank/ })).toContainText(
    "Online",
  );
  await waitForSync(page, vmid, "n2");
});
