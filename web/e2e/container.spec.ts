import { execFileSync } from "node:child_process";

import type { Page } from "@playwright/test";

import { expect, findGuest, lab, logIn, removeGuests, review, rootApi, test } from "./support";
import { chooseWithKeys, dialog, finish, submit, toggleAdvanced } from "./support/page";

const [vmid, cloneId] = [420, 421];
const name = `shop-ct (${vmid})`;
const [storage, spare] = ["e2e-ct", "e2e-ct2"];

const template = "busybox.tar.gz";

/** Prints a template with a shell on its first TTY. It needs the package busybox-static. */
const printTemplate = `set -e; umask 022; root=$(mktemp -d); trap 'rm -r "$root"' EXIT; cd "$root"; chmod 755 .
mkdir bin sbin etc dev proc sys root; cp /bin/busybox bin
for program in bin/sh bin/hostname sbin/init; do ln -s /bin/busybox $program; done
echo tty1::respawn:-/bin/sh > etc/inittab; tar -cz --owner=0 --group=0 .`;

function createContainer(params = {}) {
  return rootApi("post", "/nodes/n1/lxc", {
    vmid,
    hostname: "shop-ct",
    ostemplate: `${spare}:vztmpl/${template}`,
    rootfs: `${spare}:0.125`,
    memory: 64,
    unprivileged: 1,
    net0: "name=eth0,bridge=vmbr0,ip=10.10.1.220/24,host-managed=1",
    ...params,
  });
}

async function cleanUp() {
  await removeGuests(cloneId, vmid);
  for (const one of await rootApi("get", "/storage"))
    if ([storage, spare].includes(one.storage)) await rootApi("delete", `/storage/${one.storage}`);
  for (const node of ["n1", "n2", "n3"])
    await lab("exec", node, "--", "rm", "-rf", `/var/lib/${storage}`, `/var/lib/${spare}`);
}

const config = async (id = vmid) => rootApi("get", `/nodes/${(await findGuest(id)).node}/lxc/${id}/config`);
const openTab = (page: Page, tab: string) =>
  page.getByRole("navigation", { name: "Sections" }).getByRole("link", { name: tab, exact: true }).click();
const press = (page: Page, button: string) =>
  page.getByRole("main").getByRole("button", { name: button, exact: true }).press("Enter");

async function add(page: Page, item: string) {
  await press(page, "Add");
  await page.getByRole("menuitem", { name: item }).click();
}

test.beforeAll(async () => {
  await cleanUp();
  for (const [id, content] of [
    [storage, "images"],
    [spare, "rootdir,vztmpl"],
  ])
    await rootApi("post", "/storage", { storage: id, type: "dir", path: `/var/lib/${id}`, content, format: "qcow2" });
  const directory = `/var/lib/${spare}/template/cache`;
  await lab("exec", "n1", "--", "sh", "-c", `mkdir -p ${directory}; (${printTemplate}) > ${directory}/${template}`);
});
test.afterEach(() => removeGuests(cloneId, vmid));
test.afterAll(cleanUp);

test("a storage is enabled for containers, and accepts a template", async ({ page }) => {
  await page.goto(`/storage/${storage}?node=n1`);
  await chooseWithKeys(page, storage, "Edit");
  await dialog(page).getByLabel("Container volumes").check();
  await dialog(page).getByLabel("Container templates").check();
  await review(page, "ct-storage-dialog");
  await finish(page, "Save");
  await openTab(page, "Container templates");
  await press(page, "Upload");
  const buffer = execFileSync("sh", ["-c", printTemplate], { maxBuffer: 1 << 26 });
  const file = { name: template, mimeType: "application/gzip", buffer };
  await dialog(page).getByLabel("File", { exact: true }).setInputFiles(file);
  await finish(page, "Upload");
  await expect(page.getByRole("row", { name: /busybox.tar.gz/ })).toBeVisible();
  await review(page, "ct-templates");
});

test("a container is created, and its console runs commands", async ({ page }) => {
  await page.goto("/guests");
  await page.getByRole("banner").getByRole("button", { name: "Create container" }).click();
  await dialog(page).getByRole("combobox", { name: "Image" }).click();
  await page.getByRole("option", { name: `${template} (${spare})` }).click();
  await toggleAdvanced(page);
  await expect(dialog(page).getByLabel("Unprivileged")).toHaveCount(0);
  await submit(page, "Create", {
    Hostname: "shop-ct",
    Storage: spare,
    "Disk size (GiB)": "0.125",
    "Memory (MiB)": "64",
    Network: "vmbr0",
    IPv4: "static",
    "IP address": "10.10.1.220",
    "Container ID": String(vmid),
    "DNS servers": "10.10.1.1",
  });
  await expect(dialog(page).getByLabel("IP address")).toHaveAccessibleDescription(/prefix length/);
  await review(page, "ct-create");
  await finish(page, "Create", { "IP address": "10.10.1.220/24" });
  await expect(page).toHaveURL(`/guests/${vmid}`);
  expect(await config()).toMatchObject({
    hostname: "shop-ct",
    memory: 64,
    unprivileged: 1,
    features: "nesting=1",
    nameserver: "10.10.1.1",
    net0: expect.stringContaining("ip=10.10.1.220/24"),
  });
  await expect(page.getByRole("region", { name: "Details" })).toContainText("Unprivileged");
  await expect(page.getByRole("button", { name: "Shut down" })).toBeVisible();
  const login = page.getByRole("region", { name: "How to log in" });
  await expect(login).toContainText("Generated password of root");
  await expect(login).toContainText("The image has no SSH server");
  await expect(login).toContainText(`sauh ct enter ${vmid}`);
  await review(page, "ct-summary");
  await login.getByRole("button", { name: "Hide" }).click();
  await expect(login).not.toContainText("Generated password");

  await openTab(page, "Console");
  await expect(page.getByRole("status", { name: "Connection" })).toHaveText("Connected to n1");
  await page.locator(".xterm").click();
  await page.keyboard.type("echo host=$(hostname)\n");
  await expect(page.locator(".xterm-rows")).toContainText("host=shop-ct");
  await review(page, "ct-console");

  await chooseWithKeys(page, name, "Pause");
  await press(page, "Resume");
  await expect(page.getByRole("button", { name: "Shut down" })).toBeVisible();

  await page.goto("/guests");
  await page.getByRole("combobox", { name: "Type" }).selectOption("lxc");
  await expect(page.getByRole("main").getByRole("link", { name: "Container shop-ct" })).toBeVisible();
  await review(page, "ct-list");
  await page.goto(`/guests/${vmid}`);
  await press(page, "Shut down");
  await finish(page, "Shut down");
  await expect(page.getByRole("button", { name: "Start", exact: true })).toBeVisible();
});

test("limits, NICs, DNS and options are edited", async ({ page }) => {
  await createContainer({ start: 1 });
  await page.goto(`/guests/${vmid}/resources`);
  await press(page, "Edit Memory");
  await finish(page, "Save", { "Memory (MiB)": "96", "Swap (MiB)": "0" });
  await expect(page.getByRole("row", { name: /Memory/ })).toContainText("96 MiB · no swap");

  await openTab(page, "Network");
  await expect(page.getByRole("region", { name: "Current addresses" })).toContainText("10.10.1.220/24");
  await press(page, "Add NIC");
  await review(page, "ct-nic");
  await finish(page, "Add", { VLAN: "7", IPv4: "static", "IPv4 address": "192.0.2.7/24" });
  await expect(page.getByRole("row", { name: /NIC net1/ })).toContainText(/eth1 · 192.0.2.7\/24.*VLAN 7/s);
  await review(page, "ct-network");
  await chooseWithKeys(page, "NIC net1", "Remove");
  await finish(page, "Remove");

  await openTab(page, "DNS");
  await press(page, "Edit Search domain");
  await finish(page, "Save", { "Search domain": "example.test" });
  await expect(page.getByRole("row", { name: /Search domain/ })).toContainText("Pending");
  await review(page, "ct-dns");
  await press(page, "Revert Search domain");
  await expect(page.getByRole("row", { name: /Search domain/ })).not.toContainText("example.test");

  await openTab(page, "Options");
  await press(page, "Edit Features");
  await expect(dialog(page).getByRole("checkbox")).toHaveCount(1);
  await dialog(page).getByLabel("Nesting").check();
  await finish(page, "Save");
  await expect(page.getByRole("row", { name: /Features/ })).toContainText("nesting");
  await review(page, "ct-options");
  await press(page, "Revert Features");
  await expect.poll(async () => (await config()).features).toBeUndefined();

  for (const [tab, region] of [
    ["Firewall", "Rules"],
    ["Tasks", "Task history"],
  ]) {
    await openTab(page, tab);
    await expect(page.getByRole("region", { name: region, exact: true })).toBeVisible();
  }
  await expect(page.getByRole("main").getByRole("link", { name: "Create container" }).first()).toBeVisible();
});

test("a running container is migrated by a restart", async ({ page }) => {
  await createContainer({ start: 1 });
  await page.goto(`/guests/${vmid}`);
  await press(page, "Migrate");
  await expect(dialog(page)).toContainText("The container is restarted");
  await dialog(page).getByRole("radio", { name: "n2" }).check();
  await review(page, "ct-migrate");
  await submit(page, "Migrate to n2");
  // A start in the lab can end with warnings.
  await expect(dialog(page)).toContainText("The guest has been migrated");
  await expect(dialog(page)).not.toContainText("Copy memory");
  await review(page, "ct-migrated");
  await expect.poll(() => findGuest(vmid)).toMatchObject({ node: "n2", status: "running" });
});

test("a mount point is added, resized, moved, detached and attached", async ({ page, context }) => {
  await rootApi("put", `/storage/${storage}`, { content: "rootdir" });
  await createContainer();
  await page.goto(`/guests/${vmid}/resources`);

  await press(page, "Add");
  await expect(page.getByRole("menuitem")).toHaveText(["Mount point"]);
  await page.getByRole("menuitem").click();
  await review(page, "ct-mount");
  await finish(page, "Add", { "Size (GiB)": "0.0625", Storage: storage, "Path in the container": "/srv/data" });
  const row = page.getByRole("row", { name: /Mount point mp0/ });
  await expect(row).toContainText(`/srv/data · 64 MiB on ${storage}`);
  await chooseWithKeys(page, "Mount point mp0", "Resize");
  await finish(page, "Resize", { "New size (GiB)": "0.125" });
  await chooseWithKeys(page, "Mount point mp0", "Move to another storage");
  await dialog(page).getByLabel("Delete the original").check();
  await finish(page, "Move", { Storage: spare });
  await expect(row).toContainText(`128 MiB on ${spare}`);
  await expect.poll(async () => (await config()).lock).toBeUndefined();
  await chooseWithKeys(page, "Mount point mp0", "Detach");
  await finish(page, "Detach");
  await chooseWithKeys(page, "Unused disk 0", "Attach");
  await finish(page, "Attach", { "Path in the container": "/data" });
  await expect(row).toContainText("/data · ");

  await logIn(context, "root@pam");
  await page.reload();
  await add(page, "Bind mount");
  await finish(page, "Add", { "Directory on the node": "/srv", "Path in the container": "/node" });
  await add(page, "Device of the node");
  await finish(page, "Add", { "Device on the node": "/dev/net/tun" });
  await expect(page.getByRole("row", { name: /Device dev0/ })).toContainText("/dev/net/tun");
  await review(page, "ct-resources");
  for (const device of ["Mount point mp1", "Device dev0"]) {
    await chooseWithKeys(page, device, "Remove");
    await finish(page, "Remove");
  }
  expect(Object.keys(await config()).filter((key) => /^(mp|dev|unused)\d/.test(key))).toEqual(["mp0"]);
});

test("a container is snapshotted, cloned, converted and destroyed", async ({ page }) => {
  await createContainer({ mp0: `${spare}:0.0625,mp=/data` });
  await page.goto(`/guests/${vmid}/snapshots`);
  await press(page, "Take snapshot");
  await finish(page, "Take snapshot", { Name: "before" });
  await expect(page.getByRole("row", { name: /before/ })).toBeVisible();
  await expect.poll(async () => (await config()).lock).toBeUndefined();

  await chooseWithKeys(page, name, "Clone");
  await finish(page, "Clone", { Hostname: "copy", "Container ID": String(cloneId) });
  await expect.poll(() => findGuest(cloneId)).toMatchObject({ type: "lxc" });
  await expect.poll(async () => (await config(cloneId)).lock).toBeUndefined();
  await page.goto(`/guests/${cloneId}`);
  await chooseWithKeys(page, `copy (${cloneId})`, "Convert to template");
  await finish(page, "Convert to template");
  await expect(page.getByRole("button", { name: "Clone", exact: true })).toBeVisible();
  await chooseWithKeys(page, `copy (${cloneId})`, "Destroy");
  await expect(dialog(page).getByRole("list", { name: "Disks" }).getByRole("listitem")).toHaveCount(2);
  await finish(page, "Destroy", { [`Type ${cloneId} to confirm`]: String(cloneId) });
  expect(await findGuest(cloneId)).toBeUndefined();
});

test("HA manages a container as ct:ID", async ({ page }) => {
  const { content } = await rootApi("get", "/storage/nas");
  if (!content.includes("rootdir")) await rootApi("put", "/storage/nas", { content: `${content},rootdir` });
  await createContainer({ rootfs: "nas:0.125" });
  await page.goto(`/guests/${vmid}/ha`);
  await page.getByRole("button", { name: "Enable HA" }).first().click();
  await finish(page, "Enable HA");
  expect(await rootApi("get", `/cluster/ha/resources/ct:${vmid}`)).toMatchObject({ state: "stopped" });
  await expect(page.getByRole("button", { name: "Enable HA" })).toHaveCount(0);
  await review(page, "ct-ha");
  await page.goto("/ha");
  await expect(page.getByRole("main").getByRole("link", { name })).toBeVisible();
});
