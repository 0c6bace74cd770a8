import { expect, lab, review, rootApi, test } from "./support";
import { chooseWithKeys, dialog, finish, rewrite, submit } from "./support/page";

const cleanUp = () =>
  lab("exec", "n1", "--", "sh", "-c", "cd /etc/sauh/cluster && rm -f notifications.cfg priv/notifications.cfg");

test.beforeAll(cleanUp);
test.afterAll(cleanUp);

/** A server on node n1 that prints one request and exits. */
const receiver = `
  setTimeout(() => process.exit(1), 120000);
  require("http").createServer(async (request, response) => {
    let body = "";
    for await (const chunk of request) body += chunk;
    console.log(JSON.stringify({ key: request.headers["x-key"], body: JSON.parse(body) }));
    response.on("close", () => setTimeout(() => process.exit(0), 100)).end();
  }).listen(8025, "10.10.1.1");`;

test("targets and a matcher are created, tested, changed and deleted", async ({ page }) => {
  await page.goto("/");
  await page.getByRole("navigation", { name: "Main" }).getByRole("link", { name: "Notifications" }).click();
  await page.getByRole("button", { name: "Add target" }).click();
  const headers = "Content-Type: application/json\nX-Key: {{ secrets.key }}";
  await submit(page, "Add", { Name: "chat", URL: "http://10.10.1.1:8025/", Headers: headers });
  await expect(dialog(page).getByText(/no secret named "key"/)).toBeVisible();
  await dialog(page).getByRole("button", { name: "Add secret" }).click();
  await dialog(page).getByLabel("Name of secret 1").fill("key");
  await dialog(page).getByLabel("Value of secret 1").fill("s3cret");
  await review(page, "notifications-webhook-dialog");
  await finish(page, "Add");

  await page.getByRole("button", { name: "Add target" }).click();
  await submit(page, "Add", {
    Name: "relay",
    Type: "smtp",
    Server: "10.10.1.1",
    Encryption: "starttls",
    "User name": "sauh",
    Password: "s3cret",
    "Sender address": "nobody",
    "Recipient addresses": "ops@example.com, oncall@example.com",
  });
  await expect(dialog(page).getByLabel("Sender address")).toHaveAttribute("aria-invalid", "true");
  await review(page, "notifications-smtp-dialog");
  await finish(page, "Add", { "Sender address": "sauh@example.com" });

  // Saving without entering the secrets again keeps them.
  for (const name of ["chat", "relay"]) {
    await chooseWithKeys(page, name, "Edit");
    await finish(page, "Save", { Comment: `<b>${name}</b>` });
  }
  const targets = page.getByRole("table", { name: "Targets" }).locator("tbody tr");
  await expect(targets).toHaveText([/chat.*No matcher.*<b>chat<\/b>/, /relay.*SMTP/, /mail-to-root.*Sendmail/]);

  await page.getByRole("button", { name: "Add matcher" }).click();
  await dialog(page).getByLabel("A node is fenced").check();
  await dialog(page).getByLabel("Guests fail over").check();
  await review(page, "notifications-matcher-dialog");
  await finish(page, "Add", { Name: "failures" });
  const matcher = await rootApi("get", "/cluster/notifications/matchers/failures");
  expect([matcher["match-field"], matcher.target]).toEqual([["exact:type=fencing,failover"], ["chat"]]);
  await chooseWithKeys(page, "failures", "Edit");
  await dialog(page).getByLabel("A node is fenced").uncheck();
  await dialog(page).getByLabel("Guests fail over").uncheck();
  await finish(page, "Save");
  await expect(page.getByRole("table", { name: "Matchers" }).locator("tbody tr")).toHaveText([
    /All events.*chat/,
    /default-matcher/,
  ]);

  const testButton = page.getByRole("button", { name: "Test target chat" });
  await testButton.press("Enter");
  await expect(page.getByText(/connection refused/)).toBeVisible();
  const received = lab("exec", "n1", "--", process.execPath, "-e", receiver);
  await expect(async () => {
    await testButton.press("Enter");
    await expect(page.getByText("Test notification sent to chat")).toBeVisible({ timeout: 3000 });
  }).toPass();
  const { key, body } = JSON.parse(await received);
  expect([key, body.severity, body.fields.type]).toEqual(["s3cret", "info", "test"]);

  await rewrite(page, "/sauh/notifications", (status) => {
    Object.assign(status.targets[1], { state: "failing", queued: 2, error: "no response within 15s (from node n1)" });
    return status;
  });
  await page.reload();
  await expect(page.getByText("Delivery to relay is failing")).toBeVisible();
  await review(page, "notifications");

  await chooseWithKeys(page, "chat", "Delete");
  await submit(page, "Delete");
  await expect(dialog(page).getByText(/referenced by matcher 'failures'/)).toBeVisible();
  await dialog(page).getByRole("button", { name: "Cancel" }).click();
  await page.unrouteAll({ behavior: "wait" });
  for (const name of ["failures", "chat", "relay"]) {
    await chooseWithKeys(page, name, "Delete");
    await finish(page, "Delete");
  }
  await expect(targets).toHaveText([/mail-to-root/]);
  await expect(page.getByText(/^Nothing is sent until/)).toBeVisible();
});
