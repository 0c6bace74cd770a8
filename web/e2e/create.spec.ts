import { addImages, createGuest, fillCreateDialog, probeImage, submitCreateDialog, tinyIso } from "./steps/create";
import { countClicks, expect, findGuest, lab, removeGuests, review, rootApi, test } from "./support";
import { submit, toggleAdvanced } from "./support/page";

const address = "10.10.1.170";
const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ann@example";
const small = { cores: 1, memoryMib: 64, diskGib: 0.125 };
const configOf = (vmid: number) => rootApi("get", `/sauh/guests/${vmid}/config`);

async function cleanUp() {
  await removeGuests(700, 701, 702, 703);
  // A launch leaves a template of its image behind.
  for (const { vmid, name } of await rootApi("get", "/cluster/resources", { type: "vm" }))
    if (name?.startsWith(`image-probe-${address.replaceAll(".", "-")}`)) await removeGuests(vmid);
}

test.beforeAll(() => addImages(address));
test.beforeEach(async ({ page }) => {
  await cleanUp();
  await page.goto("/tasks");
});
test.afterAll(cleanUp);

test("a guest is created from an ISO image with four clicks", async ({ page }) => {
  // Specs share the lab, and each has its own range of IDs.
  await page.route("**/cluster/nextid", (route) => route.fulfill({ json: { data: "700" } }));
  await expect(page.getByRole("heading", { name: "Tasks" })).toBeVisible();
  const clicks = await countClicks(page);
  const dialog = await fillCreateDialog(page, { source: { iso: tinyIso }, memoryMib: 128 });
  await review(page, "create-iso");
  expect(await submitCreateDialog(page, dialog)).toBe(700);
  expect(await clicks()).toBe(4);
  await expect(page.getByRole("main").getByText("Running", { exact: true })).toBeVisible();
  expect(await configOf(700)).toMatchObject({
    agent: "1",
    boot: "order=virtio0;ide2;net0",
    ide2: expect.stringContaining(`nas:iso/${tinyIso}`),
    net0: expect.stringMatching(/^virtio=.*bridge=vmbr0/),
    virtio0: expect.stringContaining("size=32G"),
  });
});

test("a cloud image boots under HA, and all errors appear at their fields at once", async ({ page }) => {
  const source = { cloudImage: probeImage(address) };
  const options = {
    source,
    name: "web",
    vmid: 100,
    node: "n2",
    cores: 1,
    memoryMib: 256,
    diskGib: 1,
    user: "ann",
    ha: true,
  };
  const dialog = await fillCreateDialog(page, options);
  const field = (label: string) => dialog.getByLabel(label, { exact: true });
  await field("IPv4").selectOption("static");
  const mistakes: [label: string, wrong: string, error: RegExp, right: string][] = [
    ["Name", "my web", /as in a host name/, "web"],
    ["Memory (MiB)", "8", /at least 16/, "256"],
    ["VLAN", "9999", /1 to 4094/, ""],
    ["IP address", address, /prefix length/, `${address}/24`],
    ["Gateway", "router", /IPv4 address/, "10.10.1.254"],
    ["SSH public keys", "not a key", /one public key per line/, key],
    ["VM ID", "100", /already exists/, "701"],
  ];
  for (const [label, wrong] of mistakes) await field(label).fill(wrong);
  await toggleAdvanced(page);
  await submit(page, "Create");
  await expect(field("Name")).toBeFocused();
  for (const [label, , error] of mistakes) await expect(field(label)).toHaveAccessibleDescription(error);
  await review(page, "create-errors");
  for (const [label, , , right] of mistakes) await field(label).fill(right);
  await field("CPU cores").clear();
  await field("CPU cores").pressSequentially("1.5");
  await submit(page, "Create");
  await expect(field("CPU cores")).toBeFocused();
  await expect(field("CPU cores")).toHaveValue("1.5");
  await expect(field("CPU cores")).toHaveAccessibleDescription(/whole number/);
  await field("CPU cores").fill("1");
  await review(page, "create-cloud");
  await submitCreateDialog(page, dialog);

  expect(await configOf(701)).toMatchObject({
    name: "web",
    ciuser: "ann",
    sshkeys: encodeURIComponent(key),
    ipconfig0: expect.stringContaining("gw=10.10.1.254"),
    virtio0: expect.stringContaining("size=1G"),
  });
  await expect.poll(() => findGuest(701)).toMatchObject({ node: "n2", status: "running", hastate: "started" });
  const stats = () => lab("exec", "n1", "--", "curl", "-sm2", `http://${address}/stats`).catch(() => "");
  await expect.poll(stats, { timeout: 180_000 }).toContain("{");

  await page.goto("/guests/701/cloud-init");
  await rootApi("put", "/nodes/n2/qemu/701/config", { ciuser: "bob" });
  await expect(page.getByText("Pending changes apply")).toBeVisible();
  await page.getByRole("button", { name: "Regenerate drive" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Reboot" }).click();
  await expect(page.getByText("Pending changes apply")).toBeHidden();
});

test("a clone's settings can be corrected without cloning again", async ({ page }) => {
  const template = { vmid: 702, name: "base-702", memory: 64, net0: "virtio,bridge=vmbr0,mtu=1400", ciuser: "ann" };
  await rootApi("post", "/nodes/n1/qemu", { ...template, virtio0: "nas:0.125,format=qcow2", ide2: "nas:cloudinit" });
  await rootApi("post", "/nodes/n1/qemu/702/template");
  const dialog = await fillCreateDialog(page, {
    source: { template: "base-702" },
    vmid: 700,
    node: "n3",
    diskGib: 0.25,
    start: false,
    ha: true,
  });
  await expect(dialog.getByLabel("User name")).toHaveValue("ann");
  // Only the server finds this mistake, after it has cloned the template.
  await submit(page, "Create", { IPv4: "static", "IP address": "192.0.2.7/24", "DNS servers": "1::2::3" });
  await expect(dialog.getByLabel("DNS servers")).toHaveAccessibleDescription(/valid address/);
  await expect(dialog.getByRole("button", { name: "Apply settings" })).toBeVisible();
  await review(page, "create-template");
  await dialog.getByLabel("IPv4").selectOption("dhcp");
  await dialog.getByLabel("VLAN").fill("7");
  await submitCreateDialog(page, dialog);
  const config = await configOf(700);
  expect(config).toMatchObject({
    memory: "64",
    ipconfig0: "ip=dhcp",
    virtio0: expect.stringMatching(/base-702.*size=256M/),
  });
  expect(config.net0.split(",")).toEqual(expect.arrayContaining(["mtu=1400", "tag=7"]));
  await expect.poll(() => findGuest(700)).toMatchObject({ node: "n3", hastate: "stopped" });

  await createGuest(page, { source: { template: "base-702", full: true }, vmid: 701, storage: "nas", start: false });
  expect((await configOf(701)).virtio0).not.toContain("base-702");
});

test("typed user data becomes a snippet", async ({ page }) => {
  const dialog = await fillCreateDialog(page, {
    source: { cloudImage: probeImage(address) },
    vmid: 703,
    ...small,
    start: false,
  });
  const text = "#cloud-config\npackages: [nginx]\n";
  await dialog.getByLabel("User data", { exact: true }).selectOption("text");
  await dialog.getByLabel("Content of the user data").fill(text);
  await submitCreateDialog(page, dialog);
  const file = `/srv/nas/${(await configOf(703)).cicustom.replace("user=nas:", "")}`;
  expect(await lab("exec", "n1", "--", "cat", file)).toBe(text);
  await lab("exec", "n1", "--", "rm", file);
});

test("Windows gets UEFI, a TPM and devices that its installer supports", async ({ page }) => {
  const dialog = await fillCreateDialog(page, { vmid: 703, ...small, start: false });
  await dialog.getByLabel("Operating system").selectOption("win11");
  await submitCreateDialog(page, dialog);
  expect(await configOf(703)).toMatchObject({
    bios: "ovmf",
    efidisk0: expect.stringContaining("pre-enrolled-keys=1"),
    tpmstate0: expect.stringContaining("version=v2.0"),
    sata0: expect.stringContaining("size=128M"),
    net0: expect.stringMatching(/^e1000e=/),
  });
});

test("an empty image list links to a storage", async ({ page }) => {
  await page.route(/\/content\?content=(iso|import)|\/sauh\/images$/, (route) => route.fulfill({ json: { data: [] } }));
  await page.getByRole("banner").getByRole("button", { name: "Create VM" }).click();
  await expect(page.getByText("No images yet")).toBeVisible();
  await page.getByRole("link", { name: /^Open storage/ }).click();
  await expect(page).toHaveURL(/\/storage\/./);
});

test("an empty network list names the missing privilege", async ({ page }) => {
  await page.route(/\/network\?type=any_bridge|\/sauh\/sdn\/networks$/, (route) =>
    route.fulfill({ json: { data: [] } }),
  );
  await page.getByRole("banner").getByRole("button", { name: "Create container" }).click();
  await expect(page.getByRole("dialog")).toContainText("You need the privilege SDN.Use");
});

test("a key from a file is remembered, and the guest's page shows how to log in", async ({ page }) => {
  const options = { source: { cloudImage: probeImage(address) }, vmid: 703, ...small, start: false };
  const dialog = await fillCreateDialog(page, options);
  await dialog
    .getByLabel("Key file")
    .setInputFiles({ name: "id.pub", mimeType: "text/plain", buffer: Buffer.from(key) });
  await expect(dialog.getByLabel("SSH public keys")).toHaveValue(key);
  await submit(page, "Create", { IPv4: "static", "IP address": `${address}/24` });
  await expect(page.getByRole("region", { name: "How to log in" })).toContainText(`ssh cloud@${address}`);
  await page.reload();
  await page.getByRole("banner").getByRole("button", { name: "Create container" }).click();
  await expect(page.getByLabel("SSH public keys")).toHaveValue(key);
});
