import { execFileSync } from "node:child_process";

import { defineConfig } from "@playwright/test";

const chromium =
  process.env.SAUH_CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();

// The specs run against a lab; e2e/support/lab.ts lists the variables that describe it.
export default defineConfig({
  testDir: "e2e",
  testMatch: /\.(spec|bench)\.ts$/,
  outputDir: `${process.env.SAUH_WEB_OUT ?? ".build/out"}/results`,
  workers: 1,
  retries: 0,
  reporter: "list",
  timeout: 600_000,
  // SAUH_WEB_TIMEOUT shortens the wait for a condition while you write a spec.
  expect: { timeout: Number(process.env.SAUH_WEB_TIMEOUT ?? 90_000) },
  use: {
    baseURL: process.env.SAUH_URL ?? "https://127.0.0.1:8006",
    ignoreHTTPSErrors: true,
    viewport: { width: 1360, height: 860 },
    locale: "en-US",
    reducedMotion: "reduce",
    actionTimeout: Number(process.env.SAUH_WEB_TIMEOUT ?? 90_000),
    screenshot: "only-on-failure",
    launchOptions: {
      executablePath: chromium,
      args: [
        "--disable-gpu",
        "--font-render-hinting=none",
        "--disable-quic",
        "--disable-background-networking",
        "--ignore-certificate-errors",
      ],
    },
  },
});
