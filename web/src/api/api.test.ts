import { describe, expect, test } from "vitest";

import { encode, parseResponse, path } from "./client";
import { resolver } from "./permissions";
import { parseProperties, printProperties } from "./properties";
import { guestLabel, guestPath, guestSid } from "./resources";

test("inserted values cannot escape their path segment", () => {
  expect(path`/access/users/${"a/../b?c#d@pve"}/token`).toBe("/access/users/a%2F..%2Fb%3Fc%23d%40pve/token");
});

test("parameters are encoded in the API's format", () => {
  expect(encode({ a: true, b: false, c: undefined, d: "", e: [1, 2], f: "x&y" }).toString()).toBe(
    "a=1&b=0&d=&e=1&e=2&f=x%26y",
  );
});

describe("an error response", () => {
  const errorOf = (...response) => {
    try {
      return parseResponse(...response);
    } catch ({ message, status, kind, fields }) {
      return { message, status, kind, fields };
    }
  };

  test("keeps its fields and its kind", () => {
    const body = '{"data":null,"message":"Parameter verification failed.\\n","errors":{"name":"invalid\\n"}}';
    expect(errorOf(400, "", "invalid", body)).toEqual({
      message: "Parameter verification failed.",
      status: 400,
      kind: "invalid",
      fields: { name: "invalid" },
    });
  });

  test("without a body uses the status line", () => {
    expect(errorOf(595, "no route to host", null, "").message).toBe("no route to host");
  });

  test("includes a 200 whose body is not JSON", () => {
    expect(errorOf(200, "OK", null, "<html>").status).toBe(200);
  });
});

test("privileges are inherited only if they propagate, and up to the next listed path", () => {
  const can = resolver({ "/": { "Sys.Audit": 0, "VM.Audit": 1 }, "/vms/100": { "VM.Console": 0 }, "/vms/101": {} });
  expect(can("/", "Sys.Audit")).toBe(true);
  expect(can("/nodes/n1", "Sys.Audit")).toBe(false);
  expect(can("/vms/102", "VM.Audit")).toBe(true);
  expect(can("/vms/100", "VM.Audit")).toBe(false);
  expect(can("/vms/100", "VM.Audit", "VM.Console")).toBe(true);
  expect(can("/vms/101", "VM.Audit")).toBe(false);
  expect([can.anywhere("VM.Console"), can.anywhere("VM.Allocate")]).toEqual([true, false]);
});

test("a property string survives an edit of one property", () => {
  const disk = parseProperties("nas:100/a.qcow2,serial=a=b,size=8G", "file");
  expect(printProperties({ ...disk, ssd: true, size: undefined }, "file")).toBe("nas:100/a.qcow2,serial=a=b,ssd=1");
});

test("the path, the HA resource and the label of a guest follow its kind", () => {
  const describe = (guest) => [guestPath(guest), guestSid(guest), guestLabel(guest)];
  expect(describe({ type: "qemu", node: "n1", vmid: 100, name: "web" })).toEqual([
    "/nodes/n1/qemu/100",
    "vm:100",
    "web (100)",
  ]);
  expect(describe({ type: "lxc", node: "n1", vmid: 101, name: "CT101" })).toEqual([
    "/nodes/n1/lxc/101",
    "ct:101",
    "CT101",
  ]);
});
