import { expect, logIn, password, review, rootApi, test } from "./support";
import { closeMenu } from "./support/page";

test.use({ user: "" });

test.beforeAll(async () => {
  await rootApi("delete", "/access/users/auditor@pve");
  await rootApi("post", "/access/users", { userid: "auditor@pve", password });
  await rootApi("put", "/access/acl", { path: "/", users: "auditor@pve", roles: "PVEAuditor" });
});
test.afterAll(() => rootApi("delete", "/access/users/auditor@pve"));

const changes =
  /^(Create|Add|Edit|Delete|Destroy|Remove|Start|Stop|Shut|Reboot|Restart|Reset|Migrate|Clone|Enable|Disable|Upload|Download from|Take|Run|Save|Set up|Enter|Leave|Arm|Disarm|Wipe|Initialize|Resize|Move|Revert|Regenerate|Test|Refresh|Change|Pause|Hibernate|Convert|Roll|Detach)\b/;

test("an auditor can open every page without an error, and sees no write actions", async ({ page, context }) => {
  await logIn(context, "auditor@pve");
  const refused = new Set();
  page.on("response", (response) => response.status() === 403 && refused.add(new URL(response.url()).pathname));
  await page.goto("/guests/100");
  await review(page, "guest-auditor");
  const addresses = (links) => links.evaluateAll((all) => all.map((link) => link.getAttribute("href")));
  const queue = new Set([
    ...(await addresses(page.getByRole("navigation", { name: "Main" }).getByRole("link"))),
    "/guests/100",
    "/nodes/n1",
    "/storage/nas",
  ]);

  for (const address of queue) {
    await page.evaluate((to) => history.pushState(null, "", to), address);
    const main = page.getByRole("main");
    await expect(main.getByRole("heading", { level: 1 })).toBeVisible();
    await expect(main.locator("[aria-busy=true]")).toHaveCount(0);
    for (const tab of await addresses(main.getByRole("navigation", { name: "Sections" }).getByRole("link")))
      queue.add(tab);

    const offered = await main.getByRole("button").allInnerTexts();
    const menu = main.getByRole("button", { name: /^Actions for/ }).first();
    if (await menu.isVisible()) {
      await menu.click();
      await expect(page.getByRole("menu")).toBeVisible();
      offered.push(...(await page.getByRole("menuitem").allInnerTexts()));
      await closeMenu(page);
    }
    // Every user may create tokens for their own account, and Mapping.Audit allows a test notification.
    const allowed = address === "/notifications" ? "Test" : "Create token";
    expect
      .soft(
        offered.filter((label) => changes.test(label) && label !== allowed),
        address,
      )
      .toEqual([]);
    expect.soft(await main.getByText("Cannot load the data").count(), address).toBe(0);
  }
  expect(queue.size).toBeGreaterThan(30);
  expect([...refused]).toEqual([]);
});
