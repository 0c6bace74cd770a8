import { expect, test } from "vitest";

import { checkContainer } from "./check";
import { containerDefaults, containerFieldOf, launchContainer } from "./containerDraft";

const draft = {
  ...containerDefaults,
  ostemplate: "nas:vztmpl/a.tar.zst",
  node: "n1",
  vmid: "101",
  pool: "",
  storage: "nas",
  bridge: "vmbr0",
  unprivileged: true,
  start: false,
  ha: false,
};
const problems = (edits) => Object.keys(checkContainer({ ...draft, ...edits }, [{ vmid: 100 }]));

const nic = (edits) => launchContainer({ ...draft, ...edits }, false).config.find((one) => one.startsWith("net0="));

test("the server picks the ID unless the user has entered one", () => {
  expect(launchContainer(draft, false)).toMatchObject({
    image: "nas:vztmpl/a.tar.zst",
    type: "lxc",
    storage: "nas",
    disk: 4,
    memory: "512",
    vmid: undefined,
    pool: undefined,
  });
  expect(launchContainer(draft, true).vmid).toBe("101");
});

test("a privileged container is requested explicitly, and a password keeps its spaces", () => {
  expect(launchContainer({ ...draft, unprivileged: false, password: " a b c " }, false)).toMatchObject({
    config: expect.arrayContaining(["unprivileged=0"]),
    password: " a b c ",
  });
});

test("the NIC has the chosen address, and needs a bridge", () => {
  const fixed = { tag: "5", addressing: "static", ip: " 192.0.2.10/24", gw: "192.0.2.1" };
  expect(nic(fixed)).toBe("net0=name=eth0,bridge=vmbr0,tag=5,ip=192.0.2.10/24,gw=192.0.2.1");
  expect(nic({ ...fixed, bridge: "" })).toBe("net0=");
});

test("all bad fields are reported at once", () => {
  expect(problems({ cores: "", swap: "0" })).toEqual([]);
  const bad = {
    ostemplate: "",
    hostname: "my ct",
    cores: "0",
    memory: "15",
    swap: "",
    size: "0",
    storage: "",
    tag: "4095",
    ip: "192.0.2.10/24,firewall=0",
    gw: "x",
    password: "abcd",
    sshkeys: "key",
    nameserver: "dns.example",
    searchdomain: "a_b",
    vmid: "100",
  };
  expect(problems({ ...bad, addressing: "static" })).toEqual(Object.keys(bad));
});

test("a server error is shown at its field", () => {
  expect(containerFieldOf("net0", "gw is not an IPv4 address")).toBe("gw");
  expect(containerFieldOf("net0", "no such bridge")).toBe("bridge");
  expect(containerFieldOf("ssh-public-keys", "")).toBe("sshkeys");
});
