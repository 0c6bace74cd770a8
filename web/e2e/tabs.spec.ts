import { expect, removeGuests, rootApi, test } from "./support";

test.afterAll(() => removeGuests(180));

test("eight open tabs share one event stream, and all of them stay live when its tab closes", async ({ context }) => {
  const streams = [];
  context.on("request", (request) => request.url().endsWith("/sauh/events") && streams.push(request));
  await removeGuests(180);
  await rootApi("post", "/nodes/n1/qemu", { vmid: 180, name: "first", memory: 64 });
  const tabs = [];
  for (let i = 0; i < 8; i++) {
    const tab = await context.newPage();
    // Without setInterval a tab cannot poll: only an event can update it.
    await tab.addInitScript(() => (window.setInterval = () => 0));
    await tab.goto("/guests/180");
    await expect(tab.getByRole("heading", { name: "first" })).toBeVisible();
    tabs.push(tab);
  }
  expect(streams).toHaveLength(1);

  await rootApi("put", "/nodes/n1/qemu/180/config", { name: "second" });
  for (const tab of tabs) await expect(tab.getByRole("heading", { name: "second" })).toBeVisible();

  const connected = context.waitForEvent("response", (response) => response.url().endsWith("/sauh/events"));
  await tabs.shift().close();
  await connected;
  await rootApi("put", "/nodes/n1/qemu/180/config", { name: "third" });
  for (const tab of tabs) await expect(tab.getByRole("heading", { name: "third" })).toBeVisible();
  expect(streams).toHaveLength(2);
});
