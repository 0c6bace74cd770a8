import { expect, password, review, test } from "./support";

test.describe("without a login", () => {
  test.use({ user: "" });

  test("the login keeps the address, reports a wrong password at its field, and hides the ticket", async ({
    page,
    context,
  }) => {
    await page.goto("/guests/100/tasks");
    await page.getByLabel("User name").fill("admin");
    await page.getByLabel("Password", { exact: true }).fill("not the password");
    await page.keyboard.press("Enter");
    await expect(page.getByLabel("Password", { exact: true })).toHaveAccessibleDescription(/Wrong user name/);
    await expect(page.getByLabel("User name")).toHaveValue("admin");
    await review(page, "login");

    await page.getByLabel("Password", { exact: true }).fill(password);
    await page.keyboard.press("Enter");
    await expect(page.getByRole("region", { name: "Task history" })).toBeVisible();
    expect(await context.cookies()).toMatchObject([
      { name: "PVEAuthCookie", httpOnly: true, secure: true, sameSite: "Strict" },
    ]);
    expect(await page.evaluate(() => document.cookie + JSON.stringify([localStorage, sessionStorage]))).not.toContain(
      "PVE:",
    );

    await page.getByRole("button", { name: "admin@pve" }).click();
    await page.getByRole("menuitem", { name: "Log out" }).click();
    await expect(page.getByRole("heading", { name: "Log in to Sauh" })).toBeVisible();
    expect(await context.cookies()).toEqual([]);
  });
});

test("the keyboard reaches a guest by its address through the search, and by the tree", async ({ page }) => {
  await page.goto("/tasks");
  await expect(page.getByRole("table", { name: "Tasks" })).toBeVisible();
  await review(page, "tasks");
  await page.keyboard.press("/");
  await page.getByRole("combobox", { name: /Search/ }).fill("bc:24:11 100");
  await expect(page.getByRole("option", { name: /\(100\)/ })).toBeVisible();
  await review(page, "search");
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL("/guests/100");

  const tree = page.getByRole("navigation", { name: "Resources" });
  await expect(tree.getByRole("link", { name: "Online n3" })).toBeInViewport();
  await expect(tree.getByRole("link", { name: "nas" })).toHaveCount(0);
  await tree.getByRole("button", { name: "Show storages" }).click();
  await tree.getByRole("link", { name: /n1/ }).focus();
  await page.keyboard.press("End");
  await expect(tree.getByRole("link").last()).toBeFocused();
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL(/\/storage\/.*node=n3/);
});

test("the language and the theme are remembered", async ({ page }) => {
  await page.goto("/guests/100");
  await page.getByRole("button", { name: "Language" }).click();
  await page.getByRole("menuitem", { name: "Bahasa Indonesia" }).click();
  await expect(page.getByRole("link", { name: "Ringkasan" })).toBeVisible();
  await expect(page.locator("html")).toHaveAttribute("lang", "id");
  await review(page, "indonesian");
  await page.getByRole("button", { name: "Tema" }).click();
  await page.getByRole("menuitem", { name: "Gelap" }).click();
  await page.reload();
  await expect(page.getByRole("link", { name: "Ringkasan" })).toBeVisible();
  await expect(page.locator("html")).toHaveAttribute("data-mantine-color-scheme", "dark");
});

test("unknown URLs show an error", async ({ page }) => {
  for (const [address, text] of [
    ["/nowhere", "Page not found"],
    ["/guests/99999", "Guest not found"],
    ["/guests/100/nowhere", "Page not found"],
    ["/tasks/nonsense", "Cannot load the data"],
  ]) {
    await page.goto(address);
    await expect(page.getByRole("main").getByText(text).first()).toBeVisible();
  }
});

test("Escape closes a dialog only while nothing has been entered", async ({ page }) => {
  await page.goto("/access/groups");
  const open = page.getByRole("button", { name: "Create group" });
  await open.click();
  await expect(page.getByLabel("Name")).toBeFocused();
  await page.keyboard.press("Escape");
  await expect(open).toBeFocused();
  await page.keyboard.press("Enter");
  await page.getByLabel("Name").fill("draft");
  await page.keyboard.press("Escape");
  await page.keyboard.type("s");
  await expect(page.getByLabel("Name")).toHaveValue("drafts");
});
