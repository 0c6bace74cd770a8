import { expect, test } from "vitest";

import { outcomes, urgency, withVerdict } from "./verdict";

const plan = {
  quorate: true,
  moves: [
    { sid: "vm:100", wanted: true, to: "n1" },
    { sid: "vm:101", wanted: true },
  ],
  down: [{ sid: "vm:102", wanted: true }, { sid: "vm:103" }],
};

const sids = (changes = {}) =>
  Object.values(outcomes({ ...plan, ...changes })).map((guests) => guests.map(({ sid }) => sid).join());

test("an HA guest without a target is stranded, whichever list it is in", () => {
  expect(sids()).toEqual(["vm:100", "vm:101,vm:102", "vm:103"]);
});

test("nothing is recovered without quorum", () => {
  expect(sids({ quorate: false })).toEqual(["", "vm:100,vm:101,vm:102", "vm:103"]);
});

test("resources are selected by verdict, regardless of their status", () => {
  const services = [
    { status: "started", protection: { sid: "vm:100", verdict: "unprotected" } },
    { status: "fence", protection: { sid: "vm:101", verdict: "down" } },
    { status: "error", protection: { sid: "vm:102", verdict: "inactive" } },
    { status: "error" },
  ];
  expect(withVerdict({ services }, "down").map(({ sid }) => sid)).toEqual(["vm:101"]);
  expect(withVerdict({ services: null }, "down")).toEqual([]);
  expect(services.map(({ protection }) => urgency(protection))).toEqual([1, 0, 3, 4]);
});
