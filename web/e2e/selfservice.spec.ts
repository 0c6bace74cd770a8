import { expect, logIn, removeGuests, review, rootApi, test } from "./support";
import { dialog, finish, submit } from "./support/page";

const secret = "a long password";

async function cleanUp() {
  await removeGuests(165);
  if ((await rootApi("get", "/pools")).some(({ poolid }) => poolid === "course"))
    await rootApi("delete", "/sauh/pools/setup", { poolid: "course" });
  await rootApi("delete", "/access/users/ada@pve");
}

test.beforeEach(cleanUp);
test.afterAll(cleanUp);

test("one dialog gives a user a pool, a network and a quota, which the user sees", async ({ page, context }) => {
  await rootApi("post", "/access/users", { userid: "ada@pve", password: secret });
  await page.goto("/access/pools");
  await page.getByRole("button", { name: "Set up self-service" }).click();
  for (const [name, option] of [
    ["Users and groups", "ada@pve"],
    ["Storage", "nas"],
  ]) {
    await dialog(page).getByRole("combobox", { name }).press("ArrowDown");
    await page.getByRole("option", { name: option, exact: true }).click();
    await page.keyboard.press("Escape");
  }
  await submit(page, "Set up", { Pool: "course", "Name of the new network": "not valid", Cores: "2" });
  await expect(dialog(page).getByLabel("Name of the new network")).toHaveAttribute("aria-invalid", "true");
  await review(page, "self-service-dialog");
  await finish(page, "Set up", { "Name of the new network": "course" });
  await rootApi("post", "/nodes/n1/qemu", { vmid: 165, memory: 64, pool: "course" });
  await expect(page.getByRole("row", { name: /course/ })).toContainText("1 of 2");
  await review(page, "pool-quotas");

  await logIn(context, "ada@pve", secret);
  await page.goto("/");
  await expect(page.getByRole("table", { name: "Quota" })).toContainText("1 of 2");
  await review(page, "overview-quota");
});
