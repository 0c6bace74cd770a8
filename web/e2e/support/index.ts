import { existsSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";

import { type BrowserContext, expect, type Page, test as base } from "@playwright/test";
import axe from "axe-core";

import { password } from "./lab";

export * from "./lab";
export { expect };

const out = process.env.SAUH_WEB_OUT ?? ".build/out";

/** With SAUH_WEB_DIST, the browser gets that build instead of the one in the nodes' binary, under the same CSP. */
async function serveLocalBuild(context: BrowserContext, dist: string): Promise<void> {
  // Chromium treats such a page as remote, and would ask before it opens a WebSocket to this machine.
  await context.grantPermissions(["local-network-access"]);
  const policy = (await context.request.get("/")).headers()["content-security-policy"] ?? "";
  await context.route(/^https:\/\/[^/]+\/(?!api2\/)/, (route) => {
    const file = join(dist, new URL(route.request().url()).pathname);
    const path = existsSync(file) && statSync(file).isFile() ? file : join(dist, "index.html");
    return path.endsWith(".html")
      ? route.fulfill({
          body: readFileSync(path),
          contentType: "text/html",
          headers: { "content-security-policy": policy },
        })
      : route.fulfill({ path });
  });
}

/** Logs the browser in through the API. */
export async function logIn(context: BrowserContext, username = "admin@pve", secret = password): Promise<void> {
  const response = await context.request.post("/api2/json/sauh/session", { form: { username, password: secret } });
  expect(response.status(), `login of ${username}`).toBe(200);
}

/**
 * The browser is logged in as the user; test.use({ user: "" }) starts at the login page. A test fails on an uncaught
 * error, a CSP violation or a request to a host outside the lab.
 */
export const test = base.extend<{ user: string }>({
  user: ["admin@pve", { option: true }],
  context: async ({ context, user, baseURL }, use) => {
    const problems: string[] = [];
    context.on("weberror", (event) => problems.push(event.error().stack ?? event.error().message));
    context.on("console", (message) => {
      if (/Content Security Policy|^(Type|Reference|Range)Error/.test(message.text())) problems.push(message.text());
    });
    context.on("request", (request) => {
      const { hostname } = new URL(request.url());
      if (hostname && hostname !== new URL(baseURL ?? "").hostname) problems.push(`request to ${request.url()}`);
    });
    if (process.env.SAUH_WEB_DIST) await serveLocalBuild(context, process.env.SAUH_WEB_DIST);
    if (user) await logIn(context, user);
    await use(context);
    expect(problems).toEqual([]);
  },
});

async function seriousFindings(page: Page, only?: string[]): Promise<string[]> {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const { violations } = await page.evaluate((runOnly) => {
    const scope = [...document.querySelectorAll("[role=dialog]")].at(-1) ?? document;
    return window.axe.run(scope, { resultTypes: ["violations"], ...(runOnly && { runOnly }) });
  }, only);
  return violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .flatMap(({ id, nodes }) => nodes.slice(0, 3).map((node) => `${id}: ${node.html} ${node.failureSummary}`));
}

async function setScheme(page: Page, colorScheme: "light" | "dark"): Promise<void> {
  await page.emulateMedia({ colorScheme });
  await expect(page.locator("html")).toHaveAttribute("data-mantine-color-scheme", colorScheme);
}

/**
 * Checks the current view: no serious axe finding in either theme, and no sideways scrolling at phone width. It saves
 * screens/NAME-light.png, -dark.png and -phone.png.
 */
export async function review(page: Page, name: string): Promise<void> {
  const saveScreenshot = (suffix: string) =>
    page.screenshot({ path: join(out, "screens", `${name}-${suffix}.png`), animations: "disabled" });
  await expect(page.locator("[role=status][aria-busy=true]:visible")).toHaveCount(0);
  await setScheme(page, "dark");
  await saveScreenshot("dark");
  expect.soft(await seriousFindings(page, ["color-contrast"]), `${name}, dark`).toEqual([]);
  await setScheme(page, "light");
  await saveScreenshot("light");
  expect.soft(await seriousFindings(page), `${name}, light`).toEqual([]);

  const size = page.viewportSize();
  await page.setViewportSize({ width: 390, height: 800 });
  await saveScreenshot("phone");
  const overflow = () =>
    page.evaluate(() =>
      [...document.querySelectorAll("html, main, [role=dialog]")].some((box) => box.scrollWidth > box.clientWidth + 1),
    );
  await expect.configure({ soft: true }).poll(overflow, `${name} is wider than a phone`).toBe(false);
  if (size) await page.setViewportSize(size);
}

/** Counts clicks in the page from now on, for the click budgets. */
export async function countClicks(page: Page): Promise<() => Promise<number>> {
  await page.evaluate(() => {
    window.clicks = 0;
    window.countClick ??= () => window.clicks++;
    window.addEventListener("pointerdown", window.countClick, true);
  });
  return () => page.evaluate(() => window.clicks);
}
