import { expect, test } from "vitest";

import { t } from "@/i18n";

import { formatBytes, formatDuration, formatRelative, sentence } from "./format";

test("sizes use binary units", () => {
  expect([0, 0.4, 1023, 1536, 2 ** 30 * 200.4].map(formatBytes)).toEqual([
    "0 B",
    "0 B",
    "1,023 B",
    "1.5 KiB",
    "200 GiB",
  ]);
});

test("durations show their two largest units", () => {
  expect([0, 0.182, 2.14, 60, 3725, 86460].map(formatDuration)).toEqual([
    "0 s",
    "182 ms",
    "2.1 s",
    "1 min",
    "1 h 2 min",
    "1 d",
  ]);
  expect([1000, 875, 1030].map((time) => formatRelative(time, 1000))).toEqual(["now", "2 min ago", "in 30 s"]);
});

test("a message is capitalized, but not a name at its start", () => {
  expect(["guest 100 is locked", "n1 is offline", "net0: no bridge"].map(sentence)).toEqual([
    "Guest 100 is locked",
    "n1 is offline",
    "net0: no bridge",
  ]);
});

test("inserted text is never interpreted", () => {
  for (const name of ["{{other}}", "$t(Name)", "$& $1 <b>"])
    expect(t("Edit {{name}} of {{other}}", { name, other: "x" })).toBe(`Edit ${name} of x`);
});
