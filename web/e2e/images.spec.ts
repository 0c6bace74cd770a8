import { expect, lab, review, rootApi, sauh, test } from "./support";
import { chooseWithKeys, dialog, finish, submit } from "./support/page";

const source = "spec";
const index = "http://10.10.1.1:8026/index.json";

/** An image server on node n1 with one valid and one corrupt template. It exits when /exit is requested. */
const publisher = `
  setTimeout(() => process.exit(1), 180000);
  const checksum = "sha256:" + require("crypto").createHash("sha256").update("good").digest("hex");
  const images = ["good", "corrupt"].map((name) => ({ name: "spec:" + name, kind: "lxc", url: name + ".tar", checksum }));
  require("http").createServer((request, response) => {
    if (request.url === "/exit") response.on("close", () => process.exit(0));
    response.end(request.url === "/index.json" ? JSON.stringify({ images }) : request.url.slice(1, -4));
  }).listen(8026, "10.10.1.1");`;

const onNode = (script: string) => lab("exec", "n1", "--", process.execPath, "-e", script);
let served: Promise<string>;

test.beforeAll(async () => {
  served = onNode(publisher);
  await expect(() => onNode(`fetch("${index}")`)).toPass();
});

test.afterAll(async () => {
  const images: { source: string; cached: string[] }[] = await rootApi("get", "/sauh/images");
  for (const volid of images.filter((image) => image.source === source).flatMap(({ cached }) => cached))
    await sauh("storage", "free", volid);
  await sauh("image", "source", "remove", source).catch(() => undefined);
  await onNode(`fetch(new URL("/exit", "${index}")).catch(() => {})`);
  await served;
});

test("a source is added, and its images are downloaded and verified", async ({ page }) => {
  await page.goto("/");
  await page.getByRole("navigation", { name: "Main" }).getByRole("link", { name: "Images" }).click();
  await page.getByRole("link", { name: "Sources" }).click();
  await page.getByRole("button", { name: "Add source" }).click();
  await submit(page, "Add", { Name: source, URL: index, "OpenPGP public key": "not a key" });
  await expect(dialog(page).getByText(/not an OpenPGP public key/i)).toBeVisible();
  await review(page, "images-source-dialog");
  await dialog(page).getByLabel("Require a signature").uncheck();
  await finish(page, "Add");
  const sourceRow = page.getByRole("row").filter({ hasText: index });
  await expect(sourceRow).toContainText("Enabled");
  await review(page, "images-sources");

  await page.goto("/images?q=spec:");
  await review(page, "images-catalog");
  await page.getByRole("button", { name: "Download spec:good (Container)" }).click();
  await finish(page, "Download");
  await expect(page.getByRole("row").filter({ hasText: "spec:good" })).toContainText("nas");
  await page.getByRole("button", { name: "Download spec:corrupt (Container)" }).press("Enter");
  await finish(page, "Download");
  await expect(page.getByRole("alert").filter({ hasText: /checksum mismatch/i })).toBeVisible();
  await expect(page.getByRole("row").filter({ hasText: "spec:corrupt" })).not.toContainText("nas");

  await page.goto("/images/sources");
  await chooseWithKeys(page, source, "Disable");
  await expect(sourceRow).toContainText("Disabled");
  await chooseWithKeys(page, source, "Enable");
  await expect(sourceRow).toContainText("Enabled");
});

test("a pasted registry reference is split, and its tags are offered", async ({ page }) => {
  await page.route("**/query-oci-repo-tags?*", (route) => route.fulfill({ json: { data: ["1.0", "2.0"] } }));
  await page.route("**/oci-registry-pull", (route) => route.fulfill({ json: { data: null } }));
  await page.goto("/images");
  await page.getByRole("button", { name: "Pull from a registry" }).click();
  const repository = dialog(page).getByLabel("OCI repository");
  await repository.fill("docker://registry.example:5000/app:1.0");
  await repository.blur();
  await expect(repository).toHaveValue("registry.example:5000/app");
  await review(page, "images-registry-dialog");
  await dialog(page).getByPlaceholder("latest").fill("2");
  await page.getByRole("option", { name: "2.0" }).click();
  const request = page.waitForRequest("**/oci-registry-pull");
  await finish(page, "Download");
  expect(decodeURIComponent((await request).postData() ?? "")).toContain("registry.example:5000/app:2.0");
});
