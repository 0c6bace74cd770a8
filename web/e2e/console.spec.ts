import type { Page } from "@playwright/test";

import { expect, findGuest, removeGuests, review, rootApi, sauh, test } from "./support";

const vmid = 310;

test.beforeAll(() => removeGuests(vmid));
test.afterEach(() => removeGuests(vmid));

/** The guest has no disk. The tests use the command line of iPXE, the boot ROM of its NIC. */
function createGuest(params = {}) {
  const net0 = "virtio,bridge=vmbr0,link_down=1";
  return rootApi("post", "/nodes/n1/qemu", {
    vmid,
    name: "console-test",
    memory: 64,
    net0,
    serial0: "socket",
    ...params,
  });
}

const connection = (page: Page) => page.getByRole("status", { name: "Connection" });
const terminal = (page: Page) => page.locator(".xterm-rows");

/** Resets the guest and presses Ctrl+B, which iPXE accepts only early in the boot, until its prompt appears. */
async function enterIpxe(page: Page, screenText: () => Promise<string>) {
  await sauh("vm", "reset", String(vmid));
  const press = async () => {
    await page.keyboard.press("Control+b");
    return screenText();
  };
  await expect.poll(press, { intervals: [100] }).toContain("iPXE>");
}

async function paste(page: Page, text: string) {
  await page.getByRole("button", { name: "Paste" }).click();
  await page.getByLabel("Text to paste").fill(text);
  await page.getByRole("button", { name: "Send text" }).click();
}

/** The text on the guest's display, read from its VGA memory: each cell has a character and an attribute. */
async function displayText(): Promise<string> {
  const { node } = await findGuest(vmid);
  const dump = await sauh("api", "post", `/nodes/${node}/qemu/${vmid}/monitor`, "command=xp /2000xh 0xb8000");
  return [...dump.matchAll(/ 0x..(..)/g)].map(([, hex]) => String.fromCharCode(parseInt(hex, 16))).join("");
}

/** The number of pixels in the browser's copy of the display that are not black. */
function litPixels(page: Page): Promise<number> {
  return page.getByRole("application").evaluate((canvas: HTMLCanvasElement) => {
    const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
    return data.filter((value, index) => index % 4 === 1 && value > 100).length;
  });
}

test("the display shows the guest, types pasted text, and follows a migration", async ({ page }) => {
  await createGuest();
  await page.goto(`/guests/${vmid}/console`);
  await expect(page.getByText("The guest is stopped")).toBeVisible();
  await review(page, "console-stopped");
  await page.getByRole("button", { name: "Start guest" }).click();
  await expect(connection(page)).toHaveText("Connected to n1");
  const display = page.getByRole("application");
  await expect(display).toBeFocused();
  await enterIpxe(page, displayText);
  await expect.poll(() => litPixels(page)).toBeGreaterThan(1000);

  await paste(page, "naïve");
  await expect(page.getByText("A US keyboard cannot type these characters: ï.")).toBeVisible();
  await review(page, "console-paste");
  const text = String.raw`Paste-Test_1 ~!@#$%^&*()+={}[]|\:;"'<>,.?/`;
  await page.getByLabel("Text to paste").fill(text);
  await page.getByRole("button", { name: "Send text" }).click();
  await expect.poll(displayText).toContain(`iPXE> ${text}`);

  await expect(display).toBeFocused();
  await page.keyboard.press("Control+]");
  await expect(page.getByRole("button", { name: "Paste" })).toBeFocused();

  await sauh("vm", "migrate", String(vmid), "--to", "n2", "--online");
  await expect(connection(page)).toHaveText("Connected to n2");
  await expect.poll(() => litPixels(page)).toBeGreaterThan(1000);
  await display.click();
  await page.keyboard.type(" arrived", { delay: 30 });
  await expect.poll(displayText).toContain(`${text} arrived`);
  await review(page, "console-display");

  const scale = () => display.evaluate((canvas: HTMLCanvasElement) => canvas.clientWidth / canvas.width);
  await expect.poll(scale).toBeGreaterThan(1);
  await page.getByRole("button", { name: "Actual size" }).click();
  await expect.poll(scale).toBe(1);
  await page.getByRole("button", { name: "Full screen" }).click();
  await expect(page.locator(":fullscreen").getByRole("application")).toBeVisible();
  await page.getByRole("button", { name: "Exit full screen" }).click();
  await page.getByRole("button", { name: "Ctrl+Alt+Del" }).click();
  await expect.poll(displayText).not.toContain("arrived");

  await page.getByText("Serial 0").click();
  await expect(page).toHaveURL(/port=serial0/);
  await expect(page.getByRole("textbox", { name: /^Console of/ })).toBeAttached();
  await expect(connection(page)).toHaveText("Connected to n2");
});

test("the serial console keeps its output through a migration and a restart", async ({ page }) => {
  await createGuest({ vga: "serial0" });
  await page.goto(`/guests/${vmid}/console`);
  await page.getByRole("button", { name: "Start guest" }).click();
  await expect(connection(page)).toHaveText("Connected to n1");
  const screenText = () => terminal(page).innerText();
  await enterIpxe(page, screenText);
  await paste(page, "set answer 42\n");
  await expect(terminal(page)).toContainText("set answer 42");

  await sauh("vm", "migrate", String(vmid), "--to", "n3", "--online");
  await expect(connection(page)).toHaveText("Connected to n3");
  await page.keyboard.type("echo answer=${answer}\n", { delay: 60 });
  await expect(terminal(page)).toContainText("answer=42");
  await expect(terminal(page)).toContainText("set answer 42");
  await review(page, "console-serial");
  await page.keyboard.press("Control+]");
  await expect(page.getByRole("button", { name: "Paste" })).toBeFocused();

  await sauh("vm", "stop", String(vmid));
  await expect(page.getByText("The guest is stopped")).toBeVisible();
  await sauh("vm", "start", String(vmid));
  await expect(connection(page)).toHaveText("Connected to n3");
  await sauh("vm", "reset", String(vmid));
  await expect(terminal(page)).not.toContainText("answer=42");
  await expect(terminal(page)).toContainText("SeaBIOS");
});

test("a node's shell asks for a login, reconnects after a lost connection, and stays closed after it exits", async ({
  page,
}) => {
  const drops: (() => Promise<void>)[] = [];
  await page.routeWebSocket(/vncwebsocket/, (socket) => {
    const server = socket.connectToServer();
    drops.push(async () => {
      await socket.close({ code: 4000 });
      await server.close();
    });
  });
  await page.goto("/nodes/n2/shell");
  await expect(connection(page)).toHaveText("Connected to n2");
  await expect(terminal(page)).toContainText("login:");
  await page.keyboard.type("visitor\n");
  await expect(terminal(page)).toContainText("Password:");
  await review(page, "node-shell");

  await drops[0]();
  await expect(terminal(page)).toContainText(/Password:.*login:/);
  await expect(connection(page)).toHaveText("Connected to n2");
  await page.keyboard.press("Control+c");
  await expect(page.getByText("The session has ended")).toBeVisible();
  await page.getByRole("button", { name: "Reconnect" }).click();
  await expect(connection(page)).toHaveText("Connected to n2");
});

test("the datacenter option chooses the console that opens first", async ({ page }) => {
  await createGuest({ start: 1 });
  await sauh("config", "set", "console=xtermjs");
  try {
    await page.goto(`/guests/${vmid}/console`);
    await expect(page.getByRole("textbox", { name: /^Console of/ })).toBeAttached();
  } finally {
    await sauh("config", "set", "--delete", "console");
  }
  await expect(page.getByRole("application")).toBeVisible();
});
