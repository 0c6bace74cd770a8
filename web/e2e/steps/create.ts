import type { Locator, Page } from "@playwright/test";

import { expect, lab, rootApi } from "../support";
import { toggleAdvanced } from "../support/page";

/** The name of the file that addImages puts on the storage nas. It is empty, so nothing boots from it. */
export const tinyIso = "tiny.iso";

/** The name of the cloud image that boots the probe guest at an address. */
export const probeImage = (ip: string) => `probe-${ip}.raw`;

/**
 * Puts tinyIso on the storage nas and, given an address in 10.10.1.0/24, also probeImage(ip). The probe guest ignores
 * cloud-init and always uses that address. It needs 256 MiB. SAUH_GUEST_BINARY names sauh-guest if it is not beside
 * sauh.
 */
export async function addImages(ip?: string): Promise<void> {
  await lab("exec", "n1", "--", "mkdir", "-p", "/srv/nas/template/iso", "/srv/nas/import");
  await lab("exec", "n1", "--", "truncate", "-s", "1M", `/srv/nas/template/iso/${tinyIso}`);
  if (!ip) return;
  const stored = await rootApi("get", "/nodes/n1/storage/nas/content", { content: "import" });
  if (stored.some(({ volid }) => volid === `nas:import/${probeImage(ip)}`)) return;
  const out = `/var/lib/sauh-lab/${process.env.SAUH_LAB ?? "room"}/nas/import/${probeImage(ip)}`;
  const guest = process.env.SAUH_GUEST_BINARY ? ["--guest", process.env.SAUH_GUEST_BINARY] : [];
  await lab("image", "build", "--out", out, "--ip", `${ip}/24`, "--gateway", "10.10.1.254", ...guest);
}

export interface CreateOptions {
  /** A file name, a name in the catalog, or a template's name. The default is no media. */
  source?: { iso: string } | { cloudImage: string } | { template: string; full?: boolean };
  name?: string;
  vmid?: number;
  node?: string;
  storage?: string;
  /** The default is vmbr0, where the probe guest has its address. */
  network?: string;
  cores?: number;
  memoryMib?: number;
  diskGib?: number;
  /** The cloud-init user. */
  user?: string;
  start?: boolean;
  ha?: boolean;
}

async function chooseSource(page: Page, dialog: Locator, source: CreateOptions["source"]): Promise<void> {
  const choose = (kind: string) => dialog.getByRole("radiogroup").getByText(kind, { exact: true }).click();
  if (!source) return choose("No media");
  const clone = "template" in source;
  if (clone) await choose("Template");
  const name = clone ? source.template : "iso" in source ? source.iso : source.cloudImage;
  await dialog.getByRole("combobox", { name: clone ? "Template" : "Image", exact: true }).click();
  await page.getByRole("option", { name: `${name} (` }).click();
  if (clone) await dialog.getByLabel("Mode").selectOption(source.full ? "full" : "linked");
}

/** Opens the Create VM dialog from any page and fills it in. */
export async function fillCreateDialog(page: Page, options: CreateOptions): Promise<Locator> {
  await page.getByRole("banner").getByRole("button", { name: "Create VM" }).click();
  const dialog = page.getByRole("dialog", { name: "Create VM" });
  await chooseSource(page, dialog, options.source);
  const field = (label: string) => dialog.getByLabel(label, { exact: true });
  if (options.node) await field("Node").selectOption(options.node);
  if (options.storage) await field("Storage").selectOption(options.storage);
  await field("Network").selectOption(options.network ?? "vmbr0");
  if (options.vmid) await toggleAdvanced(page);
  const texts = {
    Name: options.name,
    "CPU cores": options.cores,
    "Memory (MiB)": options.memoryMib,
    "Disk size (GiB)": options.diskGib,
    "User name": options.user,
    "VM ID": options.vmid,
  };
  for (const [label, value] of Object.entries(texts)) if (value !== undefined) await field(label).fill(String(value));
  if (options.start !== undefined) await field("Start after creation").setChecked(options.start);
  if (options.ha !== undefined) await field("Enable HA").setChecked(options.ha);
  return dialog;
}

/** Submits the dialog, waits for the new guest's page, and returns the guest's ID. */
export async function submitCreateDialog(page: Page, dialog: Locator): Promise<number> {
  await dialog.locator("[type=submit]").click();
  await expect(dialog).toBeHidden();
  await expect(page).toHaveURL(/\/guests\/\d+$/);
  return Number(page.url().split("/").at(-1));
}

/** Creates a guest in the browser and returns its ID. Unless start is false, the guest then starts. */
export async function createGuest(page: Page, options: CreateOptions): Promise<number> {
  return submitCreateDialog(page, await fillCreateDialog(page, options));
}
