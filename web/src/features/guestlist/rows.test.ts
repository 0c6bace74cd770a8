import { describe, expect, test } from "vitest";

import { filterRows, nextSort, parseSort, sortRows, toRows } from "./rows";
import { noSelection, setRange } from "./selection";
import { slotAssigner } from "./slots";

const base = { node: "n1", status: "running", template: 0, cpu: 0, mem: 0, uptime: 0 };
const rows = toRows(
  [
    { ...base, vmid: 100, name: "web10", tags: "shop;Prod", cpu: 0.1, mem: 30, uptime: 5, hastate: "started" },
    { ...base, vmid: 101, name: "Web9", node: "n10", pool: "sales", cpu: 0.7, mem: 10, uptime: 9 },
    { ...base, vmid: 102, name: "db", type: "lxc", node: "n2", status: "stopped", tags: "prod" },
    { ...base, vmid: 103, name: "base", status: "stopped", template: 1 },
    { ...base, vmid: 104, name: "mail", status: "paused", mem: 20, uptime: 7 },
  ],
  [
    { vmid: 100, macs: ["BC:24:11:DB:00:01"], ips: ["10.0.0.102", "2001:db8::5"] },
    { vmid: 101, macs: ["BC:24:11:AA:00:02"], ips: ["10.0.0.9"] },
    { vmid: 104, macs: [], ips: ["2001:db8::7"] },
  ],
);
const ids = (list) => list.map(({ guest }) => guest.vmid);

describe("filterRows", () => {
  test.each([
    [{}, [100, 101, 102, 103, 104]],
    [{ q: " WEB " }, [100, 101]],
    [{ q: "prod web" }, [100]],
    [{ q: "102" }, [102]],
    [{ q: "db" }, [102]],
    [{ q: "10.0.0.9" }, [101]],
    [{ q: "2001:DB8::5" }, [100]],
    [{ q: "aa:00:02" }, [101]],
    [{ q: "BC-24-11-DB-00-01" }, [100]],
    [{ q: "bc2411aa0002" }, [101]],
    [{ q: "(.*" }, []],
    [{ status: "stopped" }, [102]],
    [{ status: "running" }, [100, 101]],
    [{ status: "paused" }, [104]],
    [{ node: "n1", templates: "hide" }, [100, 104]],
    [{ templates: "only" }, [103]],
    [{ pool: "sales" }, [101]],
    [{ type: "lxc" }, [102]],
  ])("%j", (filter, want) => {
    expect(ids(filterRows(rows, { q: "", status: "", node: "", pool: "", templates: "", ...filter }))).toEqual(want);
  });
});

describe("sortRows", () => {
  test.each([
    ["-id", [104, 103, 102, 101, 100]],
    ["status", [100, 101, 104, 102, 103]],
    ["name", [103, 102, 104, 101, 100]],
    ["node", [100, 103, 104, 102, 101]],
    ["ip", [101, 100, 104, 102, 103]],
    ["-ip", [104, 100, 101, 102, 103]],
    ["tags", [102, 100, 101, 103, 104]],
    ["-ha", [100, 101, 102, 103, 104]],
    ["-cpu", [101, 100, 104, 102, 103]],
    ["memory", [101, 104, 100, 102, 103]],
    ["-uptime", [101, 104, 100, 102, 103]],
    ["-constructor", [100, 101, 102, 103, 104]],
  ])("%s", (order, want) => expect(ids(sortRows(rows, parseSort(order)))).toEqual(want));

  test("a second click reverses the order, and usage starts with the largest", () => {
    expect(nextSort(parseSort("id"), "name")).toBe("name");
    expect(nextSort(parseSort("name"), "name")).toBe("-name");
    expect(nextSort(parseSort("name"), "cpu")).toBe("-cpu");
  });
});

describe("setRange", () => {
  test("follows the order on the screen, in both directions", () => {
    const byName = sortRows(rows, parseSort("name"));
    const selection = setRange(noSelection, byName, 101, 102, true);
    expect([...selection.ids]).toEqual([102, 104, 101]);
    expect([...setRange(selection, byName, selection.anchor, 104, false).ids]).toEqual([101]);
  });

  test("changes one guest if the start is no longer listed", () => {
    expect([...setRange(noSelection, rows, 999, 102, true).ids]).toEqual([102]);
  });
});

test("a guest keeps its slot while it is in view, and new guests reuse the free slots", () => {
  const assign = slotAssigner();
  expect([...assign([100, 101, 102]).values()]).toEqual([0, 1, 2]);
  expect([...assign([103, 102, 104, 100]).values()]).toEqual([1, 2, 3, 0]);
});
