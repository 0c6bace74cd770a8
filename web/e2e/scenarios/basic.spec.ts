import { addImages, fillCreateDialog, submitCreateDialog, tinyIso } from "../steps/create";
import { migrate } from "../steps/migration";
import { countClicks, expect, findGuest, password, test } from "../support";

test.use({ user: "" });

test("log in, create a guest, use its console and migrate it", async ({ page }) => {
  await addImages();
  await page.goto("/");
  await page.getByLabel("User name").fill("admin");
  await page.getByLabel("Password", { exact: true }).fill(password);
  await page.keyboard.press("Enter");
  await expect(
    page
      .getByRole("main")
      .getByRole("link", { name: /probe-dir/ })
      .first(),
  ).toBeVisible();

  // The page, its scripts, styles and font, through the login to the overview.
  const files = await page.evaluate(() =>
    ["navigation", "resource"]
      .flatMap((type) => performance.getEntriesByType(type))
      .filter(({ name }) => !name.includes("/api2/"))
      .map(({ encodedBodySize }) => encodedBodySize),
  );
  const firstLoad = files.reduce((sum, size) => sum + size);
  console.log(`first load: ${(firstLoad / 1000).toFixed(0)} kB in ${files.length} files`);
  expect(files).not.toContain(0);
  expect(firstLoad).toBeLessThanOrEqual(350_000);

  const clicks = await countClicks(page);
  const dialog = await fillCreateDialog(page, {
    source: { iso: tinyIso },
    name: "first",
    node: "n1",
    memoryMib: 64,
    diskGib: 1,
  });
  const vmid = await submitCreateDialog(page, dialog);
  expect(await clicks()).toBe(4);

  await page.getByRole("link", { name: "Console" }).click();
  const connection = page.getByRole("status", { name: "Connection" });
  const showsText = () =>
    page.getByRole("application").evaluate((canvas: HTMLCanvasElement) => {
      const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
      return data.some((value, index) => index % 4 === 1 && value > 100);
    });
  await expect(connection).toHaveText("Connected to n1");
  await expect.poll(showsText).toBe(true);

  await migrate(page, "n2");
  await expect(connection).toHaveText("Connected to n2");
  await expect.poll(showsText).toBe(true);
  expect(await findGuest(vmid)).toMatchObject({ node: "n2", status: "running" });
});
