import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";

import { describe, expect, test } from "vitest";

const src = dirname(import.meta.dirname);
const files = readdirSync(src, { recursive: true, encoding: "utf8" });
const read = (file) => readFileSync(join(src, file), "utf8");

/** A feature has its own catalog; everything else uses the shared one. */
const owner = (file) => file.match(/^features\/[^/]+/)?.[0] ?? "i18n";
const catalog = (folder) => (files.includes(`${folder}/id.json`) ? JSON.parse(read(`${folder}/id.json`)) : {});

const literal = String.raw`("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')`;
const calls = new RegExp(String.raw`\bt\(\s*${literal}|\bplural\([^"']*?${literal},\s*${literal}`, "g");
const unquote = (text) => text.slice(1, -1).replace(/\\(.)/g, "$1");
const placeholders = (text) => [...new Set(text.match(/\{\{\w+\}\}/g))].sort();

const used = new Map();
const computed = [];
for (const file of files.filter((name) => /\.tsx?$/.test(name) && !/\.test\.ts$|^i18n\//.test(name))) {
  const texts = used.get(owner(file)) ?? new Set();
  used.set(owner(file), texts);
  for (const match of read(file).matchAll(calls)) for (const text of match.slice(1)) if (text) texts.add(unquote(text));
  if (/(?<![\w.])t\(\s*[^\s"']/.test(read(file))) computed.push(file);
}

test("t is called only with string literals", () => expect(computed).toEqual([]));

describe.each([...used.keys()])("%s", (folder) => {
  const own = catalog(folder);

  test("every text has an Indonesian translation", () => {
    const known = { ...catalog("i18n"), ...own };
    expect([...used.get(folder)].filter((text) => !known[text])).toEqual([]);
  });

  test("translations keep their placeholders", () => {
    for (const [text, translation] of Object.entries(own))
      expect(placeholders(translation), text).toEqual(placeholders(text));
  });
});

test("each translation is used, and is in only one catalog", () => {
  const texts = new Set([...used.values()].flatMap((set) => [...set]));
  const translated = [...used.keys()].flatMap((folder) => Object.keys(catalog(folder)));
  expect(translated.filter((text, index) => !texts.has(text) || translated.indexOf(text) !== index)).toEqual([]);
});
