// Measures how fast the guest list and the resource tree respond with 5,000 guests, and with 50 for comparison. Only
// the two lists of guests are mocked. They are polled as usual, and the usage of every guest changes each time.
import { appendFileSync } from "node:fs";

import type { Locator, Page } from "@playwright/test";

import { expect, test } from "./support";

const targetMs = 100;
const samples = 20;
const [few, many] = [50, 5000];
const roles = ["web", "db", "cache", "mail", "build"];

async function mockGuests(page: Page, count: number): Promise<void> {
  const real = (await (await page.request.get("/api2/json/cluster/resources")).json()).data;
  const others = real.filter((row) => row.type !== "qemu");
  const nodes = others.filter((row) => row.type === "node").map((row) => row.node);
  const indexes = Array.from({ length: count }, (_, i) => i);
  const guest = (i: number, poll: number) => ({
    ...{ type: "qemu", id: `qemu/${1000 + i}`, vmid: 1000 + i, node: nodes[i % nodes.length], template: 0 },
    name: `${roles[i % roles.length]}-${(i * 7919) % count}`,
    tags: `${i % 3 ? "prod" : "test"};team${i % 12}`,
    status: i % 7 ? "running" : "stopped",
    hastate: i % 7 && i % 4 === 0 ? "started" : undefined,
    ...{ cpu: ((i * 37 + poll) % 100) / 100, maxcpu: 2, uptime: i * 613 + poll * 3 },
    ...{ mem: (((i * 53 + poll) % 4000) + 96) * 2 ** 20, maxmem: 2 ** 32, maxdisk: 2 ** 35 },
  });
  const hex = (byte: number) => byte.toString(16).padStart(2, "0").toUpperCase();
  const addresses = indexes.map((i) => ({
    vmid: 1000 + i,
    macs: [`BC:24:11:00:${hex(i >> 8)}:${hex(i % 256)}`],
    ips: [`10.20.${i >> 8}.${i % 256}`, `2001:db8::${i}`],
  }));
  const bodies = [0, 1].map((poll) => JSON.stringify({ data: [...others, ...indexes.map((i) => guest(i, poll))] }));
  let polls = 0;
  await page.route("**/api2/json/cluster/resources", (route) =>
    route.fulfill({ contentType: "application/json", body: bodies[polls++ % 2] }),
  );
  await page.route("**/api2/json/sauh/guests/addresses", (route) => route.fulfill({ json: { data: addresses } }));
}

/**
 * The milliseconds from the first event of a type until a frame is painted in which the links inside area have changed.
 * An event's time stamp is set when the browser receives it, so time spent waiting for the main thread counts.
 */
async function timeToPaint(area: Locator, type: string, act: () => Promise<unknown>): Promise<number> {
  await area.evaluate((element, eventType) => {
    const links = () => Array.from(element.querySelectorAll("a"), (link) => link.href).join();
    const before = links();
    window.painted = new Promise((resolve) => {
      const onEvent = (event: Event) => {
        const onFrame = () => {
          if (links() === before) return void requestAnimationFrame(onFrame);
          // A message that is posted during a frame arrives after its style, layout and paint.
          const channel = new MessageChannel();
          channel.port1.onmessage = () => resolve(performance.now() - event.timeStamp);
          channel.port2.postMessage(null);
        };
        requestAnimationFrame(onFrame);
      };
      window.addEventListener(eventType, onEvent, { capture: true, once: true });
      setTimeout(() => resolve(Infinity), 5000);
    });
  }, type);
  await act();
  const ms = await area.page().evaluate(() => window.painted);
  expect(ms, `the view changes after ${type}`).toBeLessThan(Infinity);
  return ms;
}

/** Scrolls to a distant position, alternately near the end and near the start. */
function jump(scroller: Locator, sample: number): Promise<number> {
  return timeToPaint(scroller, "jump", () =>
    scroller.evaluate(
      (element, fraction) => {
        window.dispatchEvent(new Event("jump"));
        element.scrollTop = fraction * (element.scrollHeight - element.clientHeight);
      },
      sample % 2 ? sample / 100 : 1 - sample / 100,
    ),
  );
}

async function measure(page: Page, count: number): Promise<Map<string, number[]>> {
  await mockGuests(page, count);
  await page.goto("/guests");
  const main = page.getByRole("main");
  const table = page.locator("main [role=table]");
  const tree = page.locator("nav[aria-label=Resources]");
  await expect(main.getByText(`${count.toLocaleString("en")} guests`)).toBeVisible();
  await expect(table.getByText("10.20.0.1", { exact: true })).toBeVisible();

  const results = new Map<string, number[]>();
  const repeat = async (name: string, sample: (i: number) => Promise<number>) => {
    const times = [];
    for (let i = 0; i < samples; i++) times.push(await sample(i));
    results.set(
      name,
      times.sort((a, b) => a - b),
    );
  };

  // Each letter occurs in the names of one role, so typing or deleting it replaces most of the rows in view.
  await main.getByRole("searchbox").focus();
  await repeat("list: keystroke", (i) =>
    timeToPaint(table, "keydown", () => page.keyboard.press(i % 2 ? "Backspace" : "wchu"[(i / 2) % 4])),
  );
  const columns = ["name", "cpu", "ip", "memory", "tags", "uptime", "node", "status"];
  await repeat("list: sort", (i) =>
    timeToPaint(table, "pointerup", () => table.locator(`[data-column=${columns[i % columns.length]}] button`).click()),
  );
  await repeat("list: scroll jump", (i) => jump(table.locator(".."), i));

  await repeat("tree: collapse or expand", () =>
    timeToPaint(tree, "pointerup", () => tree.locator("button[aria-expanded]").first().click()),
  );
  await repeat("tree: keystroke", async (i) => {
    await tree.locator("a[tabindex='0']").evaluate((link) => link.focus({ preventScroll: true }));
    return timeToPaint(tree, "keydown", () => page.keyboard.press(i % 2 ? "Home" : "End"));
  });
  await repeat("tree: scroll jump", (i) => jump(tree.locator("> div").last(), i));
  await page.unrouteAll({ behavior: "ignoreErrors" });
  return results;
}

test(`the list and the tree respond within ${targetMs} ms with ${many} guests`, async ({ page }) => {
  const small = await measure(page, few);
  const large = await measure(page, many);
  const median = (times: number[]) => (times[samples / 2 - 1] + times[samples / 2]) / 2;
  const table = {};
  for (const [name, times] of large) {
    table[name] = {
      [`median, ${few}`]: Math.round(median(small.get(name))),
      [`max, ${few}`]: Math.round(small.get(name).at(-1)),
      [`median, ${many}`]: Math.round(median(times)),
      [`max, ${many}`]: Math.round(times.at(-1)),
      "ratio of medians": Number((median(times) / median(small.get(name))).toFixed(1)),
      [`over ${targetMs} ms`]: times.filter((ms) => ms >= targetMs).length,
    };
    // The browser shares its CPUs with the lab, so single samples can be late for reasons outside the page.
    const p90 = times[samples * 0.9 - 1];
    expect.soft(p90, `${name}, 90th percentile in ms`).toBeLessThan(targetMs);
    // The format is that of internal/testutil/figure.
    const figure = {
      ...{ name: "web/" + name, value: median(times), unit: "ms", baseline: median(small.get(name)) },
      ...{ statistic: "median", n: samples, min: times[0], max: times.at(-1) },
      ...{ target: `90th percentile < ${targetMs} ms`, missed: p90 >= targetMs },
    };
    if (process.env.SAUH_FIGURES) appendFileSync(process.env.SAUH_FIGURES, JSON.stringify(figure) + "\n");
  }
  console.log(`Milliseconds to the next painted frame, ${samples} samples each:`);
  console.table(table);
});
