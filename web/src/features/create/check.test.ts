import { expect, test } from "vitest";

import { check } from "./check";

const good = {
  source: "cloud",
  image: "nas:import/a.raw",
  name: "web-1.example",
  node: "n1",
  cores: "1",
  memory: "16",
  size: "",
  storage: "nas",
  bridge: "vmbr0",
  tag: "4094",
  userData: "",
  sshkeys: "",
  addressing: "static",
  ip: "192.0.2.10/24",
  gw: "192.0.2.255",
  nameserver: "192.0.2.1 2001:db8::1",
  vmid: "101",
  tags: "prod web+1",
};
const problems = (edits) => Object.keys(check({ draft: { ...good, ...edits }, cloudInit: true }, [{ vmid: 100 }]));

test("all bad fields are reported at once", () => {
  expect(problems({})).toEqual([]);
  const bad = {
    name: "my vm",
    cores: "0",
    memory: "15",
    tag: "4095",
    size: "0",
    sshkeys: "key",
    ip: "192.0.2.10",
    gw: "192.0.2.256",
    nameserver: "192.0.2.1/24",
    vmid: "100",
    tags: "prod a/b",
  };
  expect(problems(bad)).toEqual(Object.keys(bad));
});

test.each(["192.0.2/24", "192.0.2.1./24", "192.0.2.1/33", "192.0.02.1/24", ""])("%j is not an address", (ip) =>
  expect(problems({ ip })).toEqual(["ip"]),
);

test("fields that are not in use are not checked", () => {
  expect(problems({ bridge: "", tag: "0", ip: "" })).toEqual([]);
  expect(problems({ addressing: "dhcp", ip: "", gw: "x" })).toEqual([]);
});
