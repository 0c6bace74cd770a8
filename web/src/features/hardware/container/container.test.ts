import { expect, test } from "vitest";

import { read, volumeKeys, write } from "../config";
import { readField, writeField } from "../fields";
import { advancedContainerOptions, environmentOption, featuresOption } from "./options";
import { freeInterfaceName, interfaceSummary, mountSummary } from "./summaries";

test("a container's NIC keeps its MAC address when another property changes", () => {
  const config = { net0: "name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:01,ip=dhcp,type=veth" };
  write(config, "net0:tag", "5");
  expect(config.net0).toBe("name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:01,ip=dhcp,type=veth,tag=5");
  expect(interfaceSummary(config, "net0")).toBe("eth0 · DHCP\nvmbr0 · VLAN 5 · BC:24:11:00:00:01");
});

test("a new NIC gets the first free name", () => {
  expect(freeInterfaceName({ net0: "name=eth2", net1: "name=eth0" })).toBe("eth1");
});

test("the volumes of a container are its root disk and its mount points", () => {
  const config = {
    mp10: "/mnt/x,mp=/x,ro=1",
    mp2: "mp=/srv,volume=tank:vm-100-disk-1,size=1G",
    rootfs: "tank:vm-100-disk-0,size=8G",
  };
  expect(volumeKeys(config)).toEqual(["rootfs", "mp2", "mp10"]);
  expect(read(config, "mp2:file")).toBe("tank:vm-100-disk-1");
  expect(mountSummary(config, "mp2")).toBe("/srv · 1 GiB on tank · vm-100-disk-1");
  expect(mountSummary(config, "mp10")).toBe("/x · bind mount · /mnt/x · read-only · not backed up");
});

test("only root is offered features, except nesting in an unprivileged container", () => {
  const offered = (root) =>
    featuresOption({ unprivileged: "1" }, root)
      .fields.filter(({ hidden }) => !hidden)
      .map(({ id }) => id);
  expect(offered(false)).toEqual(["features:nesting"]);
  expect(offered(true)).toEqual(["features:nesting", "features:keyctl", "features:fuse"]);
  expect(featuresOption({}, false).needs).toBe("root");
});

test("what runs in a privileged container is reserved for root", () => {
  const reserved = (config) =>
    advancedContainerOptions(config, [], false)
      .filter(({ needs }) => needs === "root")
      .map(({ key }) => key);
  expect(reserved({ unprivileged: "1" })).toEqual(["hookscript"]);
  expect(reserved({})).toEqual(["features", "cmode", "entrypoint", "env", "hookscript"]);
});

test("environment variables are edited one per line", () => {
  const [field] = environmentOption().fields;
  const config = {};
  writeField(field, config, "A=1, 2\n\nB=\n");
  expect(config).toEqual({ env: "A=1, 2\0B=" });
  expect(readField(field, config)).toBe("A=1, 2\nB=");
  expect(field.validate("A=1\nB")).toBeDefined();
});
