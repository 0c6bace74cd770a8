import { MantineProvider } from "@mantine/core";
import { createElement } from "react";
import { renderToStaticMarkup } from "react-dom/server";
import { expect, test, vi } from "vitest";

import type { Guest } from "@/api";

import { LoginPanel } from "./LoginPanel";

let task: unknown;

vi.mock("@/api", async (original) => ({
  ...(await original()),
  useSession: () => ({ username: "ann@pve" }),
  useGuestConfig: () => ({}),
  useGuestAddresses: () => ({}),
  useGet: (path: string) => (/^\/sauh\/nodes\/n1\/tasks\/[^/]+$/.test(path) ? task : {}),
}));
vi.mock("@/features/create/launched", () => ({
  launches: {
    useValue: () => ({ 100: { upid: "UPID:n1:1:1:1:launch:100:ann@pve:", password: "generated", by: "ann@pve" } }),
  },
}));

test.each([
  ["the launched guest", { isFetchedAfterMount: true, data: { endtime: 1 } }, true],
  ["a later guest with its ID", { isFetchedAfterMount: true, data: { endtime: 1, former: true } }, false],
  ["a guest whose task is known only from the cache", { isFetchedAfterMount: false, data: { endtime: 1 } }, false],
  ["a guest whose task cannot be read", { isFetchedAfterMount: true }, false],
])("the password on the page of %s", (_, query, shown) => {
  task = query;
  const panel = createElement(LoginPanel, { guest: { vmid: 100, type: "qemu" } as Guest });
  expect(renderToStaticMarkup(createElement(MantineProvider, {}, panel)).includes("generated")).toBe(shown);
});
