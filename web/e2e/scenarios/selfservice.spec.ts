import { execFile } from "node:child_process";
import { mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";

import { expect, findGuest, lab, review, rootApi, test } from "../support";
import { dialog, finish, submit } from "../support/page";

const run = promisify(execFile);
const secret = "a long password";
/** Allows two minutes for the recovery, plus the time that Debian takes to boot. */
const recovery = { timeout: 180_000 };

/** An SSH client with a new key. It accepts only the host key of its first connection. */
async function newSshClient(dir: string) {
  const key = join(dir, "id");
  mkdirSync(dir, { recursive: true });
  await run("ssh-keygen", ["-q", "-t", "ed25519", "-N", "", "-f", key]);
  const options = [
    "BatchMode=yes",
    "IdentitiesOnly=yes",
    "ConnectTimeout=15",
    "StrictHostKeyChecking=accept-new",
    `UserKnownHostsFile=${join(dir, "known_hosts")}`,
  ].flatMap((option) => ["-o", option]);
  return {
    publicKey: readFileSync(`${key}.pub`, "utf8").trim(),
    /** Resolves to the command's output, or to the error. */
    ssh: (port: string, command: string) =>
      run("ssh", ["-n", "-F", "none", "-i", key, ...options, "-p", port, "root@127.0.0.1", command], {
        timeout: 60_000,
      }).then(({ stdout }) => stdout.trim(), String),
  };
}

test("a self-service user launches Debian, and reaches it before and after a power loss", async ({ page, context }) => {
  const { publicKey, ssh } = await newSshClient(test.info().outputPath("ssh"));

  await test.step("the administrator sets up self-service", async () => {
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
    await finish(page, "Set up", { Pool: "course", "Name of the new network": "course", Cores: "2" });
  });

  await test.step("the user logs in and launches a container with HA", async () => {
    await page.goto("about:blank");
    await context.clearCookies();
    await page.goto("/");
    await page.getByLabel("User name").fill("ada");
    await page.getByLabel("Password", { exact: true }).fill(secret);
    await page.keyboard.press("Enter");
    await expect(page.getByRole("table", { name: "Quota" })).toContainText("0 of 2");
    await page.getByRole("banner").getByRole("button", { name: "Create container" }).click();
    await expect(dialog(page).getByRole("combobox", { name: "Image" })).toHaveValue(/^debian:13 /);
    await expect(dialog(page).getByLabel("Network", { exact: true })).toHaveValue("course");
    await dialog(page).getByLabel("Enable HA").check();
    // n1 serves the page.
    await submit(page, "Create", { Hostname: "web", Node: "n2", "SSH public keys": publicKey });
    await expect(page).toHaveURL(/\/guests\/\d+$/, recovery);
  });

  const vmid = Number(/\d+$/.exec(page.url())[0]);
  const login = page.getByRole("region", { name: "How to log in" });
  const command = /ssh -p (\d+) root@127\.0\.0\.1/;
  await expect(login).toContainText(command);
  const [printed, port] = command.exec(await login.innerText());
  const identity = "hostname; . /etc/os-release; echo $ID $VERSION_ID";
  await expect.poll(() => ssh(port, identity), recovery).toBe("web\ndebian 13");
  await review(page, "self-service-guest");
  const address = await ssh(port, "hostname -I | cut -d ' ' -f 1 | tee note; sync");
  expect(address).toMatch(/^\d+\.\d+\.\d+\.\d+$/);
  const state = () => ssh(port, "cat note; hostname -I | cut -d ' ' -f 1");
  await expect.poll(() => findGuest(vmid)).toMatchObject({ node: "n2", hastate: "started" });

  await test.step("its node loses power", async () => {
    await lab("power", "n2", "off");
    await expect.poll(state, recovery).toBe(`${address}\n${address}`);
    await expect(page.getByRole("region", { name: "Details" })).toContainText(/n[13]/);
    await expect(login).toContainText(printed);
  });

  await test.step("the port also works without the first node", async () => {
    await lab("power", "n2", "on");
    await expect.poll(() => lab("exec", "n1", "--", "sauh", "cluster", "status"), recovery).toMatch(/^n2 .* online /m);
    await lab("power", "n1", "off");
    await expect.poll(state, recovery).toBe(`${address}\n${address}`);
  });
});
