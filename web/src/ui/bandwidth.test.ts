import { expect, test } from "vitest";

import { formatLimit, fromMib, toMib } from "./bandwidth";

test("a limit is converted to the unit of the API and back", () => {
  expect(fromMib(50, "KiB")).toBe("51200");
  expect(fromMib(50, "MB")).toBe("52.4288");
  expect(formatLimit("52.4288", "MB")).toBe("50 MiB/s");
  expect([fromMib("", "MB", 5), fromMib(0, "KiB"), toMib("", "MB")]).toEqual(["", "0", ""]);
});

test("a small limit does not become unlimited", () => {
  expect(fromMib(0.0001, "KiB")).toBe("1");
  expect(toMib(1, "KiB")).toBeGreaterThan(0);
});

test("a limit that is entered as it was shown keeps its stored value", () => {
  expect(toMib(10, "MB")).toBe(9.54);
  expect(fromMib("9.540", "MB", 10)).toBe(10);
  expect(fromMib(toMib("50000", "KiB"), "KiB", "50000")).toBe("50000");
});
