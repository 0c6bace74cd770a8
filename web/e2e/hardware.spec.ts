import type { Page } from "@playwright/test";

import { addImages, tinyIso } from "./steps/create";
import { expect, lab, logIn, password, removeGuests, review, rootApi, test } from "./support";
import { choose, toggleAdvanced } from "./support/page";

const vmid = 750;
const guest = `/nodes/n1/qemu/${vmid}`;
const config = () => rootApi("get", `${guest}/config`);
const row = (page: Page, name: string) =>
  page.getByRole("row").filter({ has: page.getByRole("cell", { name, exact: true }) });
const field = (page: Page, label: string) => page.getByRole("dialog").getByLabel(label, { exact: true });
const edit = (page: Page, name: string) => page.getByRole("button", { name: `Edit ${name}`, exact: true }).click();
const submit = (page: Page) => page.getByRole("dialog").locator("[type=submit]").click();

async function save(page: Page): Promise<void> {
  await submit(page);
  await expect(page.getByRole("dialog")).toBeHidden();
}

async function addDevice(page: Page, device: string): Promise<void> {
  await page.getByRole("button", { name: "Add device" }).click();
  await page.getByRole("menuitem", { name: device, exact: true }).click();
}

test.beforeAll(() => addImages());
test.beforeEach(async () => {
  await removeGuests(vmid);
  await rootApi("post", "/nodes/n1/qemu", {
    vmid,
    name: "hardware",
    memory: 64,
    scsihw: "virtio-scsi-single",
    scsi0: "nas:0.125,format=raw,serial=kept",
    ide2: "none,media=cdrom",
    net0: "virtio,bridge=vmbr0,mtu=1400",
  });
});
test.afterAll(() => removeGuests(vmid));

test("a disk is edited, resized, moved, detached, attached and deleted", async ({ page }) => {
  await page.goto(`/guests/${vmid}/hardware`);
  await edit(page, "Disk scsi0");
  await field(page, "Cache").selectOption("writeback");
  await save(page);
  await expect(row(page, "Disk scsi0")).toContainText("Write back");
  expect((await config()).scsi0).toContain("serial=kept");

  await choose(page, "Disk scsi0", "Resize");
  await field(page, "New size (GiB)").fill("0.1");
  await submit(page);
  await expect(field(page, "New size (GiB)")).toHaveAccessibleDescription(/can only grow/);
  await field(page, "New size (GiB)").fill("0.25");
  await save(page);
  await expect(row(page, "Disk scsi0")).toContainText("256 MiB on nas");

  await choose(page, "Disk scsi0", "Move to another storage");
  await field(page, "Storage").selectOption("nas");
  await field(page, "Format").selectOption("qcow2");
  await save(page);
  await expect(row(page, "Disk scsi0")).toContainText(".qcow2");

  await choose(page, "Unused disk 0", "Attach");
  await field(page, "Bus").selectOption("virtio");
  await save(page);
  await expect(row(page, "Unused disk 0")).toBeHidden();
  await choose(page, "Disk virtio0", "Detach");
  await save(page);
  await choose(page, "Unused disk 0", "Delete");
  await page.getByLabel(/to confirm/).fill(`vm-${vmid}-disk-0.raw`);
  await save(page);
  expect(await rootApi("get", "/nodes/n1/storage/nas/content", { vmid })).toHaveLength(1);
});

test("a disk is reassigned to another guest", async ({ page }) => {
  const other = vmid + 1;
  await removeGuests(other);
  await rootApi("post", "/nodes/n1/qemu", { vmid: other, name: "heir", memory: 64, scsi0: "nas:0.125" });
  await page.goto(`/guests/${vmid}/hardware`);
  await choose(page, "Disk scsi0", "Reassign to another guest");
  await field(page, "New owner").selectOption(String(other));
  await review(page, "hardware-reassign");
  await save(page);
  await expect(row(page, "Disk scsi0")).toBeHidden();
  const { scsi1 } = await rootApi("get", `/nodes/n1/qemu/${other}/config`);
  expect(scsi1).toContain(`vm-${other}-disk-1.raw`);
  expect(scsi1).toContain("serial=kept");
  await removeGuests(other);
});

test("devices are added and changed", async ({ page, context }) => {
  await logIn(context, "root@pam", password);
  await page.goto(`/guests/${vmid}/hardware`);
  for (const device of ["Disk", "CD drive", "NIC", "EFI disk", "TPM", "Random number generator", "Watchdog"]) {
    await addDevice(page, device);
    if (device === "Disk") await field(page, "Size (GiB)").fill("0.125");
    await save(page);
  }
  await addDevice(page, "Serial port");
  await expect(row(page, "Serial port 0")).toBeVisible();
  await edit(page, "CD drive ide2");
  await field(page, "ISO image").selectOption(`nas:iso/${tinyIso}`);
  await save(page);
  await expect(row(page, "CD drive ide2")).toContainText(tinyIso);
  for (const [name, value] of [
    ["Firmware", "ovmf"],
    ["Machine type", "q35"],
    ["Display", "virtio"],
    ["SCSI controller", "pvscsi"],
  ]) {
    await edit(page, name);
    await field(page, name).selectOption(value);
    await save(page);
  }
  await choose(page, "CD drive ide2", "Eject");
  await expect(row(page, "CD drive ide2")).toContainText("No media");
  expect(await config()).toMatchObject({
    ...{
      bios: "ovmf",
      machine: "q35",
      vga: "virtio",
      scsihw: "pvscsi",
      ide0: "none,media=cdrom",
      rng0: "/dev/urandom",
    },
    scsi1: expect.stringContaining("size=128M"),
    net1: expect.stringContaining("bridge=private"),
    efidisk0: expect.stringContaining("efitype=4m"),
    tpmstate0: expect.stringContaining("v2.0"),
    watchdog: expect.stringContaining("i6300esb"),
  });
});

test("a concurrent change is kept, and so is the input", async ({ page }) => {
  await page.goto(`/guests/${vmid}/hardware`);
  await edit(page, "NIC net0");
  await field(page, "VLAN").fill("9999");
  await submit(page);
  await expect(field(page, "VLAN")).toHaveAccessibleDescription(/1 to 4094/);
  await field(page, "VLAN").fill("5");
  const { net0 } = await config();
  await rootApi("put", `${guest}/config`, { net0: `${net0},firewall=1` });
  await submit(page);
  await expect(page.getByRole("alert")).toContainText("nothing was saved");
  await expect(field(page, "Apply the guest's firewall rules")).toBeChecked();
  await review(page, "hardware-conflict");
  await save(page);
  expect((await config()).net0.split(",").sort()).toEqual([...net0.split(","), "firewall=1", "tag=5"].sort());
});

test("a NIC's bandwidth limit is shown in MiB/s, and changes only if it is edited", async ({ page }) => {
  await rootApi("put", `${guest}/config`, { net0: "virtio,bridge=vmbr0,rate=10" });
  await page.goto(`/guests/${vmid}/hardware`);
  const limit = field(page, "Bandwidth limit (MiB/s)");
  await edit(page, "NIC net0");
  await toggleAdvanced(page);
  await expect(limit).toHaveValue("9.54");
  await limit.focus();
  await field(page, "VLAN").fill("5");
  await review(page, "hardware-nic");
  await save(page);
  expect((await config()).net0.split(",")).toEqual(expect.arrayContaining(["rate=10", "tag=5"]));

  await edit(page, "NIC net0");
  await toggleAdvanced(page);
  await limit.clear();
  await limit.pressSequentially("1.05");
  await save(page);
  await expect(row(page, "NIC net0")).toContainText("1.05 MiB/s");
  expect((await config()).net0.split(",")).toContain("rate=1.101005");
});

test("pending changes show both values and can be reverted", async ({ page }) => {
  await rootApi("post", `${guest}/status/start`);
  await page.goto(`/guests/${vmid}/hardware`);
  await edit(page, "Memory");
  await field(page, "Memory (MiB)").fill("128");
  await save(page);
  await edit(page, "CPU");
  await field(page, "Cores per socket").fill("2");
  await save(page);
  await expect(row(page, "Memory").getByRole("deletion")).toContainText("64 MiB");
  await expect(row(page, "Memory").getByRole("insertion")).toContainText("128 MiB");
  await expect(row(page, "CPU")).toContainText("2 vCPUs");
  await review(page, "hardware");
  await page.getByRole("button", { name: "Revert Memory" }).click();
  await expect(row(page, "Memory")).not.toContainText("128 MiB");
  await page.getByRole("button", { name: "Revert CPU" }).click();
  await expect(page.getByText("Pending changes apply")).toBeHidden();
  expect((await config()).memory).toBe("64");
});

test("options are changed, and the boot order with the keyboard", async ({ page }) => {
  await page.goto(`/guests/${vmid}/options`);
  await edit(page, "Tags");
  await field(page, "Tags").fill("web prod");
  await save(page);
  await edit(page, "Start at boot");
  await field(page, "Start at boot").check();
  await save(page);
  await edit(page, "Startup order");
  await field(page, "Position").fill("2");
  await save(page);
  await edit(page, "Guest agent");
  await field(page, "Use the QEMU guest agent").check();
  await save(page);
  await edit(page, "Hotplug");
  await field(page, "Disks").uncheck();
  await save(page);
  await edit(page, "Boot order");
  await page.getByRole("button", { name: "Move scsi0 down" }).focus();
  await page.keyboard.press("Enter");
  await page.keyboard.press("Enter");
  await field(page, "NIC net0").uncheck();
  await review(page, "options-boot");
  await save(page);
  await expect(row(page, "Boot order")).toContainText("CD drive ide2 → Disk scsi0");
  expect(await config()).toMatchObject({
    tags: "prod;web",
    onboot: 1,
    startup: "order=2",
    agent: "1",
    hotplug: "network,usb",
  });
  await review(page, "options");
});

test("cloud-init is added and configured", async ({ page }) => {
  await page.goto(`/guests/${vmid}/cloud-init`);
  await page.getByRole("button", { name: "Add cloud-init drive" }).click();
  await save(page);
  await edit(page, "Password");
  await field(page, "New password").fill("a long secret");
  await save(page);
  await edit(page, "SSH keys");
  await field(page, "SSH public keys").fill("-----BEGIN OPENSSH PRIVATE KEY-----");
  await submit(page);
  await expect(field(page, "SSH public keys")).toHaveAccessibleDescription(/private key/);
  const key = "AAAAC3NzaC1lZDI1NTE5AAAAIJ+iZrWlGX+m6IfDyegzY6u3w1Hkcah2fCQzhFckw8jd ann@example";
  await field(page, "SSH public keys").fill(`ssh-ed25519 ${key}`);
  await save(page);
  await edit(page, "IP addresses of net0");
  await field(page, "IPv4").selectOption("static");
  await field(page, "IPv4 address").fill("10.0.0.5");
  await submit(page);
  await expect(field(page, "IPv4 address")).toHaveAccessibleDescription(/CIDR/);
  await field(page, "IPv4 address").fill("10.0.0.5/24");
  await save(page);
  await expect(page.getByRole("group", { name: "User data" })).toContainText(key);

  await rootApi("post", `${guest}/status/start`);
  await edit(page, "User");
  await field(page, "User name").fill("ann");
  await save(page);
  await expect(row(page, "User")).toContainText("Pending");
  await review(page, "cloud-init");
  await page.getByLabel("File").selectOption("network");
  await expect(page.getByRole("group", { name: "Network data" })).toContainText("10.0.0.5");
});

test("a user sees only the actions that their privileges allow", async ({ page, context }) => {
  const userid = "hardware@pve";
  await rootApi("delete", `/access/users/${userid}`).catch(() => {});
  await rootApi("post", "/access/users", { userid, password: "a long secret" });
  await rootApi("put", "/access/acl", { path: `/vms/${vmid}`, users: userid, roles: "PVEVMUser" });
  await logIn(context, userid, "a long secret");
  await page.goto(`/guests/${vmid}/hardware`);
  await expect(page.getByRole("button", { name: /^Edit / })).toHaveAccessibleName("Edit CD drive ide2");
  await expect(row(page, "Disk scsi0").getByRole("button")).toHaveCount(0);
  await page.getByRole("button", { name: "Add device" }).click();
  await expect(page.getByRole("menuitem")).toHaveText(["CD drive"]);
  await rootApi("delete", `/access/users/${userid}`);
});

test("a CD that HA has ejected is reported and inserted again", async ({ page }) => {
  await rootApi("put", `${guest}/config`, { ide2: `nas:iso/${tinyIso},media=cdrom` });
  await lab("exec", "n1", "--", "rm", `/srv/nas/template/iso/${tinyIso}`);
  await rootApi("post", "/cluster/ha/resources", { sid: `vm:${vmid}` });
  await expect.poll(async () => (await config()).ide2).toBe("none,media=cdrom");
  await page.goto(`/guests/${vmid}/hardware`);
  const reattach = page.getByRole("button", { name: "Reattach" });
  await expect(reattach).toBeDisabled();

  await addImages();
  await reattach.click();
  await expect(reattach).toBeHidden();
  expect((await config()).ide2).toContain(tinyIso);
});
