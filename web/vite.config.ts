import { createHash } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { join, relative } from "node:path";

import react from "@vitejs/plugin-react";
import type { Plugin } from "vite";
import { defineConfig } from "vitest/config";

const root = import.meta.dirname;

/** Writes the hash of the build's inputs. A Go test in internal/api/webui computes the same hash from the sources. */
function stamp(): Plugin {
  const below = (dir: string) =>
    readdirSync(join(root, dir), { recursive: true, withFileTypes: true })
      .filter((entry) => entry.isFile() && !entry.name.endsWith(".test.ts") && !entry.name.startsWith("."))
      .map((entry) => relative(root, join(entry.parentPath, entry.name)));
  return {
    name: "stamp",
    generateBundle() {
      const files = [
        "index.html",
        "package-lock.json",
        "tsconfig.json",
        "vite.config.ts",
        ...below("public"),
        ...below("src"),
      ];
      const hash = createHash("sha256");
      for (const file of files.sort())
        hash
          .update(`${file}\0`)
          .update(readFileSync(join(root, file)))
          .update("\0");
      this.emitFile({ type: "asset", fileName: "sources.sha256", source: `${hash.digest("hex")}\n` });
    },
  };
}

export default defineConfig({
  plugins: [react(), stamp()],
  resolve: { alias: { "@": join(root, "src") } },
  cacheDir: ".build/vite",
  build: {
    outDir: "../internal/api/webui/dist",
    emptyOutDir: true,
    target: "es2023",
    assetsInlineLimit: 0,
    reportCompressedSize: false,
    chunkSizeWarningLimit: 800,
    license: { fileName: "licenses.txt" },
    rolldownOptions: {
      output: {
        // Browsers open six connections to a node, so a few large files load faster than many small ones.
        codeSplitting: {
          groups: [
            { name: "vendor", test: /node_modules/, tags: ["$initial"] },
            { name: "frame", tags: ["$initial"] },
          ],
        },
      },
    },
  },
  server: {
    proxy: { "/api2": { target: process.env.SAUH_URL ?? "https://127.0.0.1:8006", secure: false, ws: true } },
  },
  test: { include: ["src/**/*.test.ts"] },
});
