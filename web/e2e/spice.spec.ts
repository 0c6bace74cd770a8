import { readFile } from "node:fs/promises";

import { expect, removeGuests, review, rootApi, sauh, test } from "./support";

const vmid = 320;

test.beforeAll(() => removeGuests(vmid));
test.afterEach(() => removeGuests(vmid));

test("only a guest with a SPICE display offers a connection file", async ({ page }) => {
  await rootApi("post", "/nodes/n2/qemu", { vmid, name: "spice-test", memory: 64 });
  await page.goto(`/guests/${vmid}/console`);
  const button = page.getByRole("button", { name: "SPICE", exact: true });
  await expect(page.getByText("The guest is stopped")).toBeVisible();
  await expect(button).toHaveCount(0);

  await sauh("vm", "set", String(vmid), "--set", "vga=qxl");
  await page.reload();
  await expect(button).toBeDisabled();
  await page.getByRole("button", { name: "Start guest" }).click();
  await expect(page.getByRole("status", { name: "Connection" })).toHaveText("Connected to n2");
  expect((await rootApi("get", `/nodes/n2/qemu/${vmid}/status/current`)).spice).toBe(1);
  await review(page, "console-spice");

  const downloading = page.waitForEvent("download");
  await button.click();
  const download = await downloading;
  expect(download.suggestedFilename()).toBe(`vm-${vmid}.vv`);
  const lines = (await readFile(await download.path(), "utf8")).split("\n");
  expect(lines[0]).toBe("[virt-viewer]");
  expect(lines).toContain(`title=VM ${vmid} - spice-test`);
  expect(lines).toContain(`proxy=http://${new URL(page.url()).host}`);
  expect(lines).toContain("host-subject=O=Sauh,CN=n2");
});
