import type { Page } from "@playwright/test";

import { expect, logIn, removeGuests, review, rootApi, test } from "./support";
import { rewrite } from "./support/page";

const stat = (page: Page, name: string) => page.getByRole("group", { name, exact: true });
const card = (page: Page, node: string) => page.getByRole("region", { name: `Node ${node}` });

test.beforeAll(async () => {
  await removeGuests(950, 951);
  await rootApi("post", "/nodes/n2/qemu", { vmid: 950, name: "wiki", memory: 64 });
  await rootApi("post", "/nodes/n3/qemu", { vmid: 951, name: "billing", memory: 64 });
});
test.afterAll(() => removeGuests(950, 951));
test.afterEach(({ page }) => page.unrouteAll({ behavior: "ignoreErrors" }));

test("the overview shows quorum, tolerance, nodes and findings", async ({ page }) => {
  await page.goto("/");
  await expect(stat(page, "Quorum")).toContainText("3 of 3 votes present, 2 required");
  await expect(stat(page, "Failure tolerance")).toContainText("1 node");
  await expect(stat(page, "Storage").getByRole("meter")).toBeVisible();
  await expect(stat(page, "Failure tolerance")).toContainText("HA guests on the remaining nodes would then freeze.");
  await expect(page.getByText("HA manager")).toHaveCount(1);
  const meter = (node: string) => card(page, node).getByRole("meter", { name: "CPU" }).boundingBox();
  expect(new Set((await Promise.all(["n1", "n2", "n3"].map(meter))).map((box) => box?.y)).size).toBe(1);

  const checks = page.getByRole("region", { name: "Health checks" });
  const checked = page.waitForResponse("**/sauh/doctor");
  await checks.getByRole("button", { name: "Check again" }).click();
  const { findings } = (await (await checked).json()).data;
  await expect(checks.getByRole("listitem")).toHaveCount(findings.length);
  for (const finding of findings) await expect(checks).toContainText(finding.do);
  await review(page, "overview");

  await card(page, "n2").getByRole("link", { name: "wiki" }).click();
  await expect(page).toHaveURL("/guests/950");
});

test("5,000 guests are capped, and the loss of quorum is explained", async ({ page }) => {
  await rewrite(page, "/cluster/resources", (rows) => {
    const guest = rows.find((row) => row.vmid === 950);
    const many = Array.from({ length: 5000 }, (_, i) => ({
      ...guest,
      vmid: 1000 + i,
      name: `app-${i}`,
      node: `n${(i % 3) + 1}`,
      status: i % 3 ? "unknown" : "running",
    }));
    const offline = (row) => (row.type === "node" && row.node !== "n1" ? { ...row, status: "offline" } : row);
    return [...rows.filter((row) => row.type !== "qemu").map(offline), ...many];
  });
  await rewrite(page, "/sauh/session", (session) => ({ ...session, quorate: false }));
  await rewrite(page, "/sauh/cluster/status", (status) => ({ ...status, quorate: false, total_votes: 1, leader: "" }));
  await page.goto("/");
  await expect(stat(page, "Quorum")).toContainText("No quorum");
  await expect(stat(page, "Failure tolerance")).toContainText("HA recovers no guests without quorum.");
  await expect(stat(page, "Guests running")).toContainText("1,667 of 5,000");
  await expect(card(page, "n1").getByRole("link", { name: "app-" })).toHaveCount(18);
  await expect(card(page, "n1").getByRole("link", { name: "1,649 more" })).toBeVisible();
  await expect(card(page, "n2")).toContainText("Unreachable from n1.");
  await review(page, "overview-no-quorum");
});

test.describe("a user without Sys.Audit", () => {
  test.use({ user: "" });
  const userid = "overview@pve";
  const password = "only-one-guest";
  test.beforeAll(async () => {
    await rootApi("post", "/access/users", { userid, password });
    await rootApi("put", "/access/acl", { path: "/vms/950", users: userid, roles: "PVEVMUser" });
  });
  test.afterAll(() => rootApi("delete", `/access/users/${userid}`));

  test("sees only the permitted guests, and no errors", async ({ page, context }) => {
    const refused: string[] = [];
    page.on("response", (response) => response.status() === 403 && refused.push(response.url()));
    await logIn(context, userid, password);
    await page.goto("/");
    await expect(card(page, "n2").getByRole("link", { name: "wiki" })).toBeVisible();
    await expect(stat(page, "Guests running")).toContainText("0 of 1");
    await expect(page.getByText("billing")).toHaveCount(0);
    await expect(page.getByRole("region", { name: "Health checks" })).toHaveCount(0);
    await review(page, "overview-user");
    expect(refused).toEqual([]);
  });
});
