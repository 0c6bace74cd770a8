import type { Page } from "@playwright/test";

import { expect, lab, logIn, review, rootApi, test } from "./support";
import { finish, rewrite } from "./support/page";

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const onNode = (command: string) => lab("exec", "n2", "--", "sh", "-c", command);

test.afterEach(({ page }) => page.unrouteAll({ behavior: "ignoreErrors" }));

test("the list leads to a node's summary and power dialog", async ({ page }) => {
  await page.goto("/nodes");
  await expect(page.getByRole("row", { name: /n2.*10\.10\.1\.2/ })).toBeVisible();
  await review(page, "nodes");
  await button(page, "Add node").click();
  await expect(page.getByRole("dialog")).toContainText("sauh cluster key");
  await button(page, "Done").click();
  await page.getByRole("main").getByRole("link", { name: "n1", exact: true }).click();
  await expect(page.getByText("Sauh lab watchdog")).toBeVisible();
  await review(page, "node-summary");
  await button(page, "Reboot").click();
  await expect(page.getByRole("dialog", { name: "Reboot node n1?" })).toContainText("served by that node");
  await review(page, "node-reboot");
});

test("root gets a join command", async ({ page, context }) => {
  await context.clearCookies();
  await logIn(context, "root@pam");
  await page.goto("/nodes");
  await button(page, "Add node").click();
  await button(page, "Create join key").click();
  await expect(page.getByRole("dialog")).toContainText(/echo '[^' ]{40,}' \| sauh cluster join -/);
  await review(page, "node-add");
});

test("DNS, hosts, time zone and notes are edited", async ({ page }) => {
  await onNode("cp /etc/hosts /etc/resolv.conf /tmp");
  const { timezone } = await rootApi("get", "/nodes/n2/time");
  try {
    await page.goto("/nodes/n2/network");
    await expect(page.getByRole("row", { name: /vmbr0 Bridge/ })).toBeVisible();
    await review(page, "node-network");
    await button(page, "Edit DNS").click();
    await page.getByLabel("Search domain").fill("lab.test");
    await finish(page, "Save");
    await button(page, "Edit hosts").click();
    const entries = page.getByLabel("Entries");
    const hosts = await entries.inputValue();
    await entries.fill(`${hosts}second`);
    await button(page, "Save").click();
    await expect(entries).toHaveAccessibleDescription(/expected an IP address/);
    await entries.fill(`${hosts}10.10.1.2 second`);
    await finish(page, "Save");
    expect(await onNode("cat /etc/resolv.conf /etc/hosts")).toMatch(/search lab\.test[^]*10\.10\.1\.2 second/);

    await page.getByRole("link", { name: "Time", exact: true }).click();
    await button(page, "Change time zone").click();
    await page.getByRole("combobox", { name: "Time zone" }).fill("Asia/Jakarta");
    await finish(page, "Save");
    await expect(page.getByRole("main")).toContainText("Asia/Jakarta");
    expect(await onNode("env -u TZ date +%z")).toContain("+0700");
    await review(page, "node-time");

    await page.getByRole("link", { name: "Notes" }).click();
    await button(page, "Edit notes").click();
    await page.getByRole("textbox", { name: "Notes" }).fill("<b>Rack 4</b>");
    await finish(page, "Save");
    await expect(page.getByRole("main")).toContainText("<b>Rack 4</b>");
  } finally {
    await onNode("cp /tmp/hosts /tmp/resolv.conf /etc");
    await rootApi("put", "/nodes/n2/time", { timezone });
    await rootApi("put", "/nodes/n2/config", { delete: "description" });
  }
});

test("services link to a journal that follows, filters and loads older entries", async ({ page }) => {
  const mark = `mark-${Date.now()}`;
  const write = (from: number, to: number) =>
    onNode(`seq -f '${mark} line %g.' ${from} ${to} >> /var/log/sauh/sauh-agent.log`);
  await write(1, 210);
  await page.goto("/nodes/n2/services");
  await expect(page.getByRole("row", { name: /sauh-guard Running/ })).toBeVisible();
  await review(page, "node-services");
  await page
    .getByRole("row", { name: /sauh-agent/ })
    .getByRole("link")
    .click();
  const log = page.getByRole("group", { name: "Journal entries" });
  await expect(log).toContainText(`${mark} line 210.`);
  await expect(log).not.toContainText(`${mark} line 1.`);
  await button(page, "Load older").click();
  await expect(log).toContainText(`${mark} line 1.`);
  await write(211, 211);
  await expect(log).toContainText(`${mark} line 211.`);
  await review(page, "node-journal");
  await page.getByRole("main").getByPlaceholder("Filter").fill(`${mark} line 7.`);
  await expect(page.getByText(/^1 of \d+ loaded entries/)).toBeVisible();
});

test("packages, certificates and the report are shown", async ({ page }) => {
  await page.goto("/nodes/n2/updates");
  await expect(page.getByRole("table", { name: "Packages that Sauh uses" })).toContainText("qemu-system-x86");
  await page.goto("/nodes/n2/certificates");
  await expect(page.getByText("CN=n2")).toBeVisible();
  await review(page, "node-certificates");
  await button(page, "Install certificate").click();
  await page.getByLabel("Certificate chain").fill("not a certificate");
  await page.getByLabel("Private key").fill("not a key");
  await button(page, "Install").click();
  await expect(page.getByRole("dialog").locator("[aria-invalid=true]")).toHaveCount(1);
  await button(page, "Cancel").click();
  await page.getByRole("main").getByRole("button", { name: /n2/ }).click();
  await page.getByRole("menuitem", { name: "System report" }).click();
  await expect(page.getByRole("dialog")).toContainText(/# sauh node status\s+Node:\s+n2/);
  // APT takes seconds to compute the updates. The first visit to the page has started the computation.
  await rootApi("get", "/nodes/n2/apt/update");
  await page.goto("/nodes/n2/updates");
  await expect(page.getByRole("table", { name: "Repositories" })).toBeVisible();
  await review(page, "node-updates");
});

test("an offline node is shown as offline", async ({ page }) => {
  await rewrite(page, "/cluster/resources", (rows) =>
    rows.map((row) => (row.id === "node/n3" ? { id: row.id, type: "node", node: "n3", status: "offline" } : row)),
  );
  await page.goto("/nodes/n3/services");
  await expect(page.getByText("Check its power and network")).toBeVisible();
  await expect(button(page, "Reboot")).toHaveCount(0);
  await review(page, "node-offline");
});

test("an auditor sees no actions that change a node", async ({ page, context }) => {
  const [userid, password] = [`nodes-${Date.now()}@pve`, "a long password"];
  await rootApi("post", "/access/users", { userid, password });
  try {
    await rootApi("put", "/access/acl", { path: "/", users: userid, roles: "PVEAuditor" });
    await context.clearCookies();
    await logIn(context, userid, password);
    await page.goto("/nodes/n2/network");
    await expect(page.getByRole("group", { name: "Hosts file" })).toContainText("localhost");
    await expect(page.getByRole("button", { name: /^(Edit|Reboot)/ })).toHaveCount(0);
    await expect(page.getByRole("link", { name: "Journal" })).toHaveCount(0);
  } finally {
    await rootApi("delete", `/access/users/${userid}`);
  }
});

test("the bandwidth limit of migrations is shown in MiB/s, and changes only if it is edited", async ({ page }) => {
  const stored = async () => JSON.stringify((await rootApi("get", "/cluster/options")).bwlimit);
  await rootApi("put", "/cluster/options", { bwlimit: "migration=500000" });
  try {
    await page.goto("/settings");
    await button(page, "Edit: Migration").click();
    await expect(page.getByLabel("Bandwidth limit (MiB/s)")).toHaveValue("488.28");
    await finish(page, "Save", { "If memory changes too fast": "none" });
    await expect(page.getByRole("region", { name: "Migration" })).toContainText("Keep copying");
    expect(await stored()).toContain("500000");
    await button(page, "Edit: Migration").click();
    await finish(page, "Save", { "Bandwidth limit (MiB/s)": "400" });
    expect(await stored()).toContain("409600");
  } finally {
    await rootApi("put", "/cluster/options", { delete: "bwlimit,convergence" });
  }
});

test("cluster settings are validated and saved", async ({ page }) => {
  try {
    await page.goto("/settings");
    await button(page, "Edit: Guests").click();
    await page.getByLabel("Keyboard layout").selectOption("en-us");
    const percent = page.getByLabel("Memory for guests");
    const before = await percent.inputValue();
    await percent.fill("5");
    await button(page, "Save").click();
    await expect(percent).toHaveAccessibleDescription(/100 to 1000/);
    await percent.fill(before);
    await finish(page, "Save");
    await expect(page.getByRole("main")).toContainText("en-us");
    await button(page, "Edit: Tag colors").click();
    await button(page, "Add color").click();
    await page.getByPlaceholder("Tag", { exact: true }).fill("prod");
    await finish(page, "Save");
    await expect(page.getByRole("main")).toContainText("prod");
    await button(page, "Edit notes").click();
    await page.getByRole("textbox", { name: "Notes" }).fill("Second floor\nCall: 112");
    await finish(page, "Save");
    await expect(page.getByRole("main")).toContainText("Call: 112");
    expect(await rootApi("get", "/cluster/options")).toMatchObject({
      keyboard: "en-us",
      "tag-style": { "color-map": "prod:1c7ed6" },
      description: "Second floor\nCall: 112",
    });
    await review(page, "settings");
  } finally {
    await rootApi("put", "/cluster/options", { delete: "keyboard,tag-style,description" });
  }
});
