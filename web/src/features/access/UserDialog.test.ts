import { MantineProvider } from "@mantine/core";
import { createElement, type PropsWithChildren } from "react";
import { renderToStaticMarkup } from "react-dom/server";
import { expect, test, vi } from "vitest";

import type { User } from "./data";
import { UserDialog } from "./UserDialog";

let edits: object;

vi.mock("@/api", async (original) => ({
  ...(await original()),
  useSession: () => ({ username: "ann@pve" }),
  useCan: () => () => true,
  useGet: () => ({}),
}));
// Without a DOM, a modal renders nothing and cannot receive input.
vi.mock("@/ui/dialogs", async (original) => ({
  ...(await original()),
  Dialog: ({ children }: PropsWithChildren) => children,
}));
vi.mock("@mantine/form", async (original) => {
  const forms = await original<typeof import("@mantine/form")>();
  const useForm = (options: { initialValues: object }) =>
    forms.useForm({ ...options, initialValues: { ...options.initialValues, ...edits } });
  return { ...forms, useForm };
});

test.each([
  ["ann@pve", { enable: false }, true],
  ["ann@pve", { expire: "2020-01-01" }, true],
  ["ann@pve", { expire: "2999-01-01" }, false],
  ["bob@pve", { enable: false }, false],
])("saving %s with %o needs a confirmation: %s", (userid, changes, asks) => {
  edits = changes;
  const dialog = createElement(UserDialog, { user: { userid, enable: 1, expire: 0 } as User });
  const page = renderToStaticMarkup(createElement(MantineProvider, {}, dialog));
  expect(page.includes(`Type ${userid} to confirm`)).toBe(asks);
  expect(/<button[^>]*type="submit"[^>]*>/.exec(page)?.[0].includes("disabled")).toBe(asks);
});
