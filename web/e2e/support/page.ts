import { expect, type Page } from "@playwright/test";

/** The topmost dialog. */
export const dialog = (page: Page) => page.getByRole("dialog").last();

/** Chooses an item from the menu of a row or a page. */
export async function choose(page: Page, object: string, action: string): Promise<void> {
  await page.getByRole("button", { name: `Actions for ${object}`, exact: true }).click();
  await page.getByRole("menuitem", { name: action, exact: true }).click();
}

/** Fills the dialog's fields by label, and presses its button. */
export async function submit(page: Page, button: string, fields: Record<string, string> = {}): Promise<void> {
  for (const [label, value] of Object.entries(fields)) {
    const field = dialog(page).getByLabel(label, { exact: true }).and(page.locator("input, select, textarea"));
    if (await field.evaluate((element) => element.tagName === "SELECT")) await field.selectOption(value);
    else await field.fill(value);
    await field.blur();
  }
  await dialog(page).getByRole("button", { name: button, exact: true }).click();
}

/** Like submit, and waits until the dialog has closed. */
export async function finish(page: Page, button: string, fields: Record<string, string> = {}): Promise<void> {
  await submit(page, button, fields);
  await expect(page.getByRole("dialog")).toHaveCount(0);
}

/** Waits until the open menu accepts keys: the focus moves into it shortly after it appears. */
async function menuHasFocus(page: Page): Promise<void> {
  await expect(page.getByRole("menu").and(page.locator(":focus-within"))).toBeVisible();
}

/** Closes the open menu with Escape. */
export async function closeMenu(page: Page): Promise<void> {
  await menuHasFocus(page);
  await page.keyboard.press("Escape");
  await expect(page.getByRole("menu")).toBeHidden();
}

/** Chooses an item of the open menu with Enter. */
export async function pressMenuItem(page: Page, name: string): Promise<void> {
  await menuHasFocus(page);
  await page.getByRole("menuitem", { name, exact: true }).press("Enter");
}

/** Like choose, for a row that a notification may cover. */
export async function chooseWithKeys(page: Page, object: string, action: string): Promise<void> {
  await page.getByRole("button", { name: `Actions for ${object}`, exact: true }).press("Enter");
  await pressMenuItem(page, action);
}

/** Opens or closes the dialog's advanced fields. */
export function toggleAdvanced(page: Page): Promise<void> {
  return dialog(page).getByText("Advanced", { exact: true }).click();
}

/** Changes the data of the lab's responses to a path, for states that the lab cannot reach cheaply. */
export async function rewrite(page: Page, path: string, change: (data) => unknown): Promise<void> {
  await page.route(`**/api2/json${path}`, async (route) => {
    const { data } = await (await route.fetch()).json();
    await route.fulfill({ json: { data: change(data) } });
  });
}
