import { expect, type Page } from "@playwright/test";

import { countClicks, lab } from "../support";
import { addImages, createGuest, probeImage } from "./create";
import { enableHa } from "./ha";

const address = "10.10.1.120";

/** Waits until the guest from createProbe has booted from its disk and responds to ping. */
export async function expectProbeAnswers(): Promise<void> {
  const ping = () => lab("exec", "room", "--", "ping", "-c", "1", "-W", "1", address).catch(() => "");
  await expect.poll(ping, { timeout: 300_000 }).toContain("1 received");
}

/** Creates a bootable guest on n1 and returns its ID. */
export async function createProbe(page: Page, storage: string): Promise<number> {
  await addImages(address);
  const source = { cloudImage: probeImage(address) };
  const vmid = await createGuest(page, {
    source,
    name: "app",
    node: "n1",
    storage,
    cores: 1,
    memoryMib: 256,
    diskGib: 1,
  });
  await expect(page.locator("h1 + span")).toHaveText("Running");
  await expectProbeAnswers();
  return vmid;
}

/** Enables HA in two clicks, on the guest's summary. */
export async function enableHaFromSummary(page: Page): Promise<void> {
  const clicks = await countClicks(page);
  await enableHa(page);
  expect(await clicks()).toBe(2);
  await expect(page.getByRole("region", { name: "Details" })).toContainText("Started");
}
