import { createHmac } from "node:crypto";

import { expect, logIn, removeGuests, review, rootApi, test } from "./support";
import { choose, dialog, finish, submit, toggleAdvanced } from "./support/page";

const secret = "a long password";

async function cleanUp() {
  await removeGuests(160);
  await rootApi("delete", "/access/users/ops@pve");
  for (const [list, key, name] of [
    ["/pools", "poolid", "shop"],
    ["/access/groups", "groupid", "team"],
    ["/access/roles", "roleid", "Operator"],
    ["/access/domains", "realm", "corp"],
  ])
    if ((await rootApi("get", list)).some((one) => one[key] === name)) await rootApi("delete", `${list}/${name}`);
}

test.beforeEach(cleanUp);
test.afterAll(cleanUp);

function totp(base32: string, period: number): string {
  const bits = Array.from(base32, (letter) =>
    "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567".indexOf(letter).toString(2).padStart(5, "0"),
  ).join("");
  const counter = Buffer.alloc(8);
  counter.writeBigUInt64BE(BigInt(period));
  const mac = createHmac("sha1", Buffer.from(bits.match(/.{8}/g).map((byte) => parseInt(byte, 2))))
    .update(counter)
    .digest();
  return String((mac.readUInt32BE(mac[19] & 15) & 0x7fffffff) % 1e6).padStart(6, "0");
}

test("a group gets a role on a pool, and its member sees only that pool's guest and actions", async ({
  page,
  context,
}) => {
  await rootApi("post", "/nodes/n1/qemu", { vmid: 160, name: "shop-web", memory: 64 });
  await page.goto("/access/groups");
  await page.getByRole("button", { name: "Create group" }).click();
  await finish(page, "Create", { Name: "team", Comment: "<b>Shop</b>" });
  await expect(page.getByRole("row", { name: /team/ })).toContainText("<b>Shop</b>");

  await page.getByRole("link", { name: "Users" }).click();
  await page.getByRole("button", { name: "Create user" }).click();
  await dialog(page).getByRole("combobox", { name: "Groups" }).click();
  await page.getByRole("option", { name: "team" }).click();
  await page.keyboard.press("Escape");
  await submit(page, "Create", {
    "User name": "ops",
    Password: "short",
    "First name": "Operations",
    Expires: "2090-01-31",
  });
  await expect(dialog(page).getByLabel("Password", { exact: true })).toHaveAccessibleDescription(/at least/);
  await review(page, "user-dialog");
  await finish(page, "Create", { Password: secret });
  await expect(page.getByRole("row", { name: /ops@pve/ })).toContainText(/Operations.*team.*Jan 31, 2090/);
  await review(page, "users");

  await page.getByRole("link", { name: "Roles" }).click();
  await page.getByRole("button", { name: "Create role" }).click();
  for (const privilege of ["VM.Audit", "VM.PowerMgmt"]) await dialog(page).getByLabel(privilege).check();
  await review(page, "role-dialog");
  await finish(page, "Create", { Name: "Operator" });
  await expect(page.getByRole("row", { name: /Operator/ })).toContainText("VM.Audit, VM.PowerMgmt");
  await review(page, "roles");

  await page.getByRole("link", { name: "Pools" }).click();
  await page.getByRole("button", { name: "Create pool" }).click();
  await dialog(page).getByRole("combobox", { name: "Guests" }).click();
  await page.getByRole("option", { name: "shop-web (160)" }).click();
  await page.keyboard.press("Escape");
  await finish(page, "Create", { Name: "shop" });
  await expect(page.getByRole("row", { name: /shop/ })).toContainText("1 guest");
  await review(page, "pools");

  await page.getByRole("link", { name: "Permissions" }).click();
  await page.getByRole("button", { name: "Add permission" }).click();
  await submit(page, "Add", { Path: "/pool/shop", Type: "groups", Name: "nobody", Role: "Operator" });
  await expect(dialog(page).getByRole("combobox", { name: "Name" })).toHaveAttribute("aria-invalid", "true");
  await finish(page, "Add", { Name: "team" });
  await expect(page.getByRole("row", { name: /pool\/shop/ })).toContainText("Operator");
  await review(page, "permissions");

  await logIn(context, "ops@pve", secret);
  await page.goto("/guests/160");
  await expect(page.getByRole("button", { name: "Start", exact: true })).toBeVisible();
  await expect(page.getByRole("button", { name: /Migrate|Enable HA|Create VM|Actions for|Edit notes/ })).toHaveCount(0);
  await expect(page.getByRole("navigation", { name: "Main" }).getByRole("link")).toHaveText([
    "Overview",
    "Guests",
    "Tasks",
  ]);
  await expect(page.getByRole("navigation", { name: "Resources" })).not.toContainText("100");
  await page.getByRole("link", { name: "Overview" }).click();
  await review(page, "overview-limited-user");
  await expect(page.getByRole("alert")).toHaveCount(0);
});

test("a token's secret is shown once and works until it is regenerated", async ({ page, playwright, baseURL }) => {
  await rootApi("post", "/access/users", { userid: "ops@pve" });
  await page.goto("/access/tokens");
  await page.getByRole("button", { name: "Create token" }).click();
  await submit(page, "Create", { Name: "ci", User: "ops@pve" });
  const header = await page.getByText(/^Authorization: /).innerText();
  await review(page, "token-secret");
  await finish(page, "Close");
  const client = await playwright.request.newContext({ baseURL, ignoreHTTPSErrors: true });
  const status = async () =>
    (
      await client.get("/api2/json/version", { headers: { Authorization: header.replace("Authorization: ", "") } })
    ).status();
  expect(await status()).toBe(200);
  await review(page, "tokens");
  await choose(page, "ops@pve!ci", "Regenerate secret");
  await submit(page, "Regenerate secret");
  await expect(page.getByRole("dialog", { name: "Token secret" })).toBeVisible();
  expect(await status()).toBe(401);
});

test("an OpenID realm is added and edited", async ({ page }) => {
  await page.goto("/access/realms");
  await page.getByRole("button", { name: "Add realm" }).click();
  await page.getByRole("menuitem", { name: "OpenID Connect" }).click();
  await submit(page, "Add", { Name: "corp", "Issuer URL": "not a url", "Client ID": "sauh", Scopes: "email" });
  await expect(dialog(page).getByLabel("Issuer URL")).toHaveAttribute("aria-invalid", "true");
  await review(page, "realm-dialog");
  await finish(page, "Add", { "Issuer URL": "https://127.0.0.1:1" });
  await choose(page, "corp", "Edit");
  await finish(page, "Save", { Comment: "Company", Scopes: "" });
  const stored = await rootApi("get", "/access/domains/corp");
  expect([stored.comment, stored["client-id"], stored.scopes]).toEqual(["Company", "sauh", undefined]);
  await review(page, "realms");
});

test("a directory is tested before it is added, and gets a sync job", async ({ page }) => {
  await page.goto("/access/realms");
  await page.getByRole("button", { name: "Add realm" }).click();
  await page.getByRole("menuitem", { name: "Active Directory" }).click();
  await submit(page, "Add", {
    Name: "corp",
    Server: "127.0.0.1",
    Domain: "example.test",
    "Bind user": "sauh@example.test",
    "Bind password": secret,
  });
  await expect(dialog(page).getByRole("alert")).toContainText("connection refused");
  await review(page, "directory-dialog");
  await toggleAdvanced(page);
  await dialog(page).getByLabel("Test the connection before saving").uncheck();
  await finish(page, "Add");
  expect(await rootApi("get", "/access/domains/corp")).toMatchObject({ mode: "ldaps", verify: 1, "case-sensitive": 0 });

  await choose(page, "corp", "Sync");
  await submit(page, "Preview");
  await expect(dialog(page).getByRole("alert")).toContainText("nothing was changed");
  await review(page, "directory-sync");
  await finish(page, "Cancel");
  await choose(page, "corp", "Schedule sync");
  await finish(page, "Save");
  await choose(page, "corp-sync", "Edit");
  await finish(page, "Save", { Schedule: "daily" });
  await expect(page.getByRole("row", { name: /corp-sync/ })).toContainText("daily");
  await review(page, "directory-jobs");
  await choose(page, "corp-sync", "Delete");
  await finish(page, "Delete");
});

test("an authenticator app and recovery keys work as second factors", async ({ page, context }) => {
  await rootApi("post", "/access/users", { userid: "ops@pve", password: secret });
  await logIn(context, "ops@pve", secret);
  await page.goto("/account");
  await page.getByRole("button", { name: "Add authenticator app" }).click();
  const key = await dialog(page).locator("code").innerText();
  await submit(page, "Add", { "Verification code": "1", "Your current password": secret });
  await expect(dialog(page).getByLabel("Verification code")).toHaveAccessibleDescription(/does not match/i);
  await review(page, "totp-dialog");
  const period = () => Math.floor(Date.now() / 30_000);
  await finish(page, "Add", { Description: "phone", "Verification code": totp(key, period()) });
  await page.getByRole("button", { name: "Create recovery keys" }).click();
  await submit(page, "Create", { "Your current password": secret });
  const [recovery] = (
    await page.getByRole("dialog", { name: "Recovery keys", exact: true }).locator("code").innerText()
  ).split("\n");
  await finish(page, "Close");
  await review(page, "account");

  // A code is valid only once, so use that of the next period, which the server also accepts.
  for (const code of [() => totp(key, period() + 1), () => recovery]) {
    await context.clearCookies();
    await page.getByLabel("User name").fill("ops@pve");
    await page.getByLabel("Password", { exact: true }).fill(secret);
    await page.keyboard.press("Enter");
    await expect(page.getByLabel("Verification code")).toBeFocused();
    expect(await context.cookies()).toEqual([]);
    await page.keyboard.type(code());
    await page.keyboard.press("Enter");
    await expect(page.getByRole("heading", { name: "My account" })).toBeVisible();
  }

  await choose(page, "phone", "Disable");
  await finish(page, "Disable", { "Your current password": secret });
  await expect(page.getByRole("row", { name: /phone/ })).toContainText("Disabled");
  await choose(page, "phone", "Delete");
  await finish(page, "Delete", { "Your current password": secret });
  await expect(page.getByRole("row", { name: /phone/ })).toHaveCount(0);
});
