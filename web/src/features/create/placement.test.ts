import { createElement } from "react";
import { renderToStaticMarkup } from "react-dom/server";
import { expect, test, vi } from "vitest";

import { useNetworks } from "./placement";

const responses: Record<string, unknown> = {
  "/sauh/sdn/networks": ["ada", "office", "class", "school"].map((name, index) => ({
    name,
    zone: name,
    type: "vxlan",
    tag: index + 1,
    dhcp: true,
    nodes: [{ node: "n1" }],
  })),
  "/pools": [
    { poolid: "school", network: "school" },
    { poolid: "school/class", network: "class" },
    { poolid: "school/class/ada", network: "ada" },
    { poolid: "school/class/adam" },
  ],
};

vi.mock("@/api", async (original) => ({
  ...(await original()),
  useCan: () => () => true,
  useGet: (path: string) => ({ data: responses[path] }),
}));

test.each([
  ["", "office"],
  ["school/class/ada", "ada"],
  ["school/class/adam", "class"],
  ["school", "school"],
])("a guest in the pool '%s' gets the network %s", (pool, network) => {
  const Default = () => useNetworks("n1", pool).bridges[0]?.value;
  expect(renderToStaticMarkup(createElement(Default))).toBe(network);
});
