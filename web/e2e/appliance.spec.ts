import { expect, findGuest, lab, logIn, removeGuests, review, rootApi, test } from "./support";
import { choose, dialog, finish, submit } from "./support/page";

const storage = "e2e-appliances";
const directory = `/var/lib/${storage}`;
const fileList = `/storage/${storage}/cloud-images`;
const auditor = { userid: "e2e-appliances@pve", password: "only looking at files" };

const item = (type: number, fields: Record<string, string | number>) =>
  `<Item><ResourceType>${type}</ResourceType>${Object.entries(fields)
    .map(([name, value]) => `<${name}>${value}</${name}>`)
    .join("")}</Item>`;

const descriptor = (systemImage: string) => `<?xml version="1.0"?>
<Envelope>
  <References><File id="f1" href="${systemImage}"/><File id="f2" href="router data.vmdk"/></References>
  <DiskSection>
    <Disk diskId="system" fileRef="f1" capacity="8" capacityAllocationUnits="byte * 2^20"/>
    <Disk diskId="data" fileRef="f2" capacity="4" capacityAllocationUnits="byte * 2^20"/>
    <Disk diskId="scratch" capacity="16" capacityAllocationUnits="byte * 2^20"/>
  </DiskSection>
  <VirtualSystem id="Edge Router">
    <OperatingSystemSection id="96"/>
    <VirtualHardwareSection>
      ${item(3, { VirtualQuantity: 2 })}
      ${item(4, { VirtualQuantity: 1, AllocationUnits: "byte * 2^30" })}
      ${item(6, { InstanceID: 1, ResourceSubType: "VirtualSCSI" })}
      ${item(20, { InstanceID: 2, ResourceSubType: "vmware.nvme.controller" })}
      ${item(17, { Parent: 1, AddressOnParent: 0, HostResource: "ovf:/disk/system" })}
      ${item(17, { Parent: 1, AddressOnParent: 1, HostResource: "ovf:/disk/data" })}
      ${item(17, { Parent: 2, AddressOnParent: 2, HostResource: "ovf:/disk/scratch" })}
      ${item(15, {})}
      ${item(10, { ResourceSubType: "VmxNet3", Connection: "WAN" })}
      ${item(10, { ResourceSubType: "E1000", Connection: "LAN" })}
      ${item(35, {})}
      ${item(1, { ElementName: "&lt;b&gt;dongle&lt;/b&gt;" })}
    </VirtualHardwareSection>
  </VirtualSystem>
</Envelope>`;

const onN1 = (script: string, ...args: string[]) => lab("exec", "n1", "--", "sh", "-ec", script, "sh", ...args);

async function cleanUp() {
  await removeGuests(300, 301);
  if ((await rootApi("get", "/storage")).some((one) => one.storage === storage))
    await rootApi("delete", `/storage/${storage}`);
  if ((await rootApi("get", "/access/users")).some(({ userid }) => userid === auditor.userid))
    await rootApi("delete", `/access/users/${auditor.userid}`);
  await onN1(`rm -rf ${directory}`);
}

test.beforeAll(async () => {
  await cleanUp();
  await onN1(
    `mkdir -p ${directory}/import; cd ${directory}/import
    qemu-img create -q -f vmdk -o subformat=streamOptimized router-system.vmdk 8M
    qemu-img create -q -f vmdk -o subformat=streamOptimized "router data.vmdk" 4M
    printf %s "$1" > router.ovf
    printf %s "$2" > incomplete.ovf
    tar cf router.ova router.ovf router-system.vmdk "router data.vmdk"`,
    descriptor("router-system.vmdk"),
    descriptor("absent.vmdk"),
  );
  await rootApi("post", "/storage", { storage, type: "dir", path: directory, content: "images,import", nodes: "n1" });
});
test.afterAll(cleanUp);

const configOf = (vmid: number) => rootApi("get", `/nodes/n1/qemu/${vmid}/config`);

test("an OVA becomes a running guest with all its disks", async ({ page }) => {
  await page.goto(fileList);
  await choose(page, "router.ova", "Import");
  const form = dialog(page);
  await expect(form.getByLabel("Name")).toHaveValue("Edge-Router");
  await expect(form.getByLabel("VM ID")).toHaveValue(/^\d{3,}$/);
  await expect(form.getByLabel("Cores")).toHaveValue("2");
  await expect(form.getByLabel("Memory (MiB)")).toHaveValue("1024");
  await expect(form).toContainText("scsi1: router data.vmdk (4 MiB)");
  await expect(form.getByRole("listitem")).toHaveText([
    "NVMe is not available, so that disk becomes scsi2.",
    "Devices that are not imported: sound card, <b>dongle</b>",
  ]);
  await review(page, "appliance-import");

  await form.getByLabel("Start after the import").check();
  const fields = { Cores: "1", "Memory (MiB)": "64", "Storage for the disks": storage, "Bridge for net1": "" };
  await submit(page, "Import", { ...fields, "VM ID": "300", Name: "not a name" });
  await expect(form.getByLabel("Name")).toHaveAttribute("aria-invalid", "true");
  await finish(page, "Import", { Name: "edge" });
  await expect(page.getByRole("status").filter({ hasText: /Import as VM 300\s*Done/ })).toBeVisible();

  const config = await configOf(300);
  expect(config).toMatchObject({ name: "edge", cores: 1, ostype: "l26", scsihw: "pvscsi", boot: "order=scsi0;scsi1" });
  expect(
    [config.scsi0, config.scsi1, config.scsi2].map((disk) => /^([^:]+):.*size=(\w+)/.exec(disk)?.slice(1)),
  ).toEqual(["8M", "4M", "16M"].map((size) => [storage, size]));
  expect([String(config.memory), config.net1]).toEqual(["64", undefined]);
  expect(config.net0).toMatch(/^vmxnet3=.*,bridge=private$/);
  await expect.poll(async () => (await findGuest(300)).status).toBe("running");
});

test("an OVF is imported with the disks beside it, and a taken ID is reported at its field", async ({ page }) => {
  await rootApi("post", "/nodes/n1/qemu", { vmid: 301, memory: 64 });
  await page.goto(fileList);
  await choose(page, "router.ovf", "Import");
  await submit(page, "Import", { "VM ID": "301", "Storage for the disks": storage });
  await expect(dialog(page).getByLabel("VM ID")).toHaveAttribute("aria-invalid", "true");
  await removeGuests(301);
  await finish(page, "Import");
  await expect(page.getByRole("status").filter({ hasText: /Import as VM 301\s*Done/ })).toBeVisible();
  expect(await configOf(301)).toMatchObject({
    name: "Edge-Router",
    scsi1: expect.stringContaining("size=4M"),
    net1: expect.stringMatching(/^e1000=/),
  });
});

test("a missing disk is reported by name, and a disk image has no Import action", async ({ page }) => {
  await page.goto(fileList);
  await choose(page, "incomplete.ovf", "Import");
  await expect(dialog(page).getByRole("alert")).toContainText("needs the disk image absent.vmdk");
  await review(page, "appliance-incomplete");
  await page.keyboard.press("Escape");
  await page.getByRole("button", { name: "Actions for router-system.vmdk" }).click();
  await expect(page.getByRole("menuitem")).toHaveText(["Copy volume ID", "Delete"]);
});

test("a user who cannot create guests has no Import action", async ({ page, context }) => {
  await rootApi("post", "/access/users", auditor);
  await rootApi("put", "/access/acl", { path: "/", users: auditor.userid, roles: "PVEAuditor" });
  await logIn(context, auditor.userid, auditor.password);
  await page.goto(fileList);
  await page.getByRole("button", { name: "Actions for router.ova" }).click();
  await expect(page.getByRole("menuitem")).toHaveText(["Copy volume ID"]);
});
