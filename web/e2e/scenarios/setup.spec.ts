import type { Page } from "@playwright/test";

import { expect, lab, password, removeGuests, review, rootApi, sauh, test } from "../support";
import { dialog } from "../support/page";

test.use({ user: "" });

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const on = (node: string, ...command: string[]) => lab("exec", node, "--", ...command);
const banner = (node: string) => on(node, "cat", "/run/sauh/issue");

/** Opens the login page of a standalone node, once its agent serves the port again. */
async function openLogin(page: Page, address: string): Promise<void> {
  await expect(async () => {
    await page.goto(address);
    await expect(page.getByText("This node is not in a cluster yet.")).toBeVisible({ timeout: 10_000 });
  }).toPass();
}

async function enterPassword(page: Page, secret = password): Promise<void> {
  await page.getByLabel("Password", { exact: true }).fill(secret);
  await button(page, "Log in").click();
}

async function join(page: Page, key: string): Promise<void> {
  await page.getByRole("radiogroup").getByText("Join cluster").click();
  await page.getByLabel("Join key").fill(key);
  await button(page, "Join cluster").click();
}

test("root creates a cluster, joins two nodes, and follows the checklist", async ({ page, context, baseURL }) => {
  // The nodes are behind ports of one host, as with a NAT port forward, so they share the browser's cookies.
  const address = (number: number) => baseURL?.replace(/\d+$/, (port) => String(Number(port) + number - 1)) ?? "";
  await removeGuests(...(await rootApi("get", "/sauh/guests")).map((guest) => guest.vmid));
  const { name } = await rootApi("get", "/sauh/cluster/status");
  for (const node of ["n3", "n2"]) await on(node, "sauh", "cluster", "leave", "--yes");
  await rootApi("post", "/sauh/cluster/destroy", { clustername: name });

  await openLogin(page, address(1));
  expect(await banner("n1")).toMatch(/Cluster: +none\nWeb UI: +https:\/\/10\.10\.1\.1:8006\//);
  await expect(page.getByLabel("User name")).toHaveValue("root");
  await expect(page.getByLabel("Password", { exact: true })).toBeFocused();
  await review(page, "setup-login");
  await enterPassword(page, "wrong");
  await expect(page.getByText("Wrong password.")).toBeVisible();
  await enterPassword(page);
  await expect(page.getByText(`cluster ${name} at`)).toBeVisible();
  await page.getByLabel("Cluster name").fill("my cloud");
  await button(page, "Create cluster").click();
  await expect(page.getByLabel("Cluster name")).toHaveAccessibleDescription(/not a valid cluster name/);
  await page.getByLabel("Cluster name").fill("home");
  await page.getByText("Advanced", { exact: true }).click();
  await page.getByLabel("HA profile").selectOption("slow");
  await review(page, "setup-create");
  const other = await context.newPage();
  await other.goto(address(1));
  await expect(other.getByText(`cluster ${name} at`)).toBeVisible();
  await button(page, "Create cluster").click();
  await expect(page.getByText("n1 is now a member of the cluster.")).toBeVisible();
  await expect(other.getByText("The node may be in a cluster by now")).toBeVisible();
  await review(other, "setup-other-tab");
  await review(page, "setup-done");
  expect(JSON.parse(await on("n1", "cat", "/var/lib/sauh/member.json")).cluster.ha_profile).toBe("slow");

  await button(page, "Continue to the login").click();
  await expect(page.getByLabel("Realm")).toHaveValue("pve");
  await page.getByLabel("User name").fill("root");
  await enterPassword(page);
  const checklist = page.getByRole("region", { name: "Next steps" });
  const steps = checklist.getByRole("listitem");
  await expect(steps).toHaveText([
    /^More nodes.*It has 1\./,
    /^Shared or replicated/,
    /^Fencing/,
    /^Scheduled backups/,
  ]);
  await review(page, "setup-checklist");
  // After the login, the other tab's requests succeed again.
  await other.waitForResponse((response) => response.url().endsWith("/info") && response.ok());
  await other.waitForResponse((response) => response.url().endsWith("/info"));
  await expect(other.getByText("The node may be in a cluster by now")).toBeVisible();

  let used = "";
  for (const number of [2, 3]) {
    await openLogin(other, address(number));
    await enterPassword(other);
    await expect(other.getByRole("heading", { name: `Set up n${number}` })).toBeVisible();
    await join(other, used || "not a key");
    const refusal = other.getByText(used ? /has already been used/ : /Invalid join key/);
    await expect(refusal).toBeVisible();
    await review(other, `setup-join-refused-n${number}`);
    await other.route("**/info", (route) => route.abort());
    await expect(other.getByText("The node may be in a cluster by now")).toBeVisible();
    await expect(refusal).toBeVisible();
    await other.unroute("**/info");

    await button(page, "Add node").click();
    await button(page, "Create join key").click();
    const key = dialog(page).getByText(/^sauh1-/);
    const first = await key.innerText();
    await button(page, "Create another key").click();
    await expect(key).not.toHaveText(first);
    used = await key.innerText();
    if (number === 2) await review(page, "setup-key");
    await button(page, "Done").click();
    await join(other, number === 2 ? used : `echo '${used}' | sauh cluster join -`);
    await expect(other.getByText(`n${number} is now a member of the cluster.`)).toBeVisible();
    await button(other, "Continue to the login").click();
    await expect(other.getByText(`Cluster home · ${number} nodes`)).toBeVisible();
  }
  await other.close();
  await expect.poll(() => banner("n3")).toMatch(/Cluster: +home\n[^]*Safari/);
  await expect(steps).toHaveText([/^Shared or replicated/, /^Fencing/, /^Scheduled backups/]);

  await on("n1", "mkdir", "/srv/nas/home");
  await sauh("storage", "add", "dir", "nas", "--path", "/srv/nas/home", "--shared", "--content", "images,backup");
  await rootApi("post", "/cluster/backup", { schedule: "sat 02:00", all: 1, storage: "nas" });
  await expect(steps).toHaveText([/^Fencing/]);
  await checklist.getByRole("link", { name: "Add fence device" }).click();
  await expect(button(page, "Add fence device")).toBeVisible();
  await page.goBack();
  await checklist.getByRole("button", { name: "Dismiss" }).click();
  const loaded = page.waitForResponse("**/cluster/backup");
  await page.reload();
  await loaded;
  await expect(page.getByRole("region", { name: "Node n3" })).toBeVisible();
  await expect(checklist).toHaveCount(0);
});
