import { expect, test } from "vitest";

import { toKeystrokes } from "./keystrokes";

test("every printable ASCII character has its own keystroke", () => {
  const ascii = String.fromCharCode(...Array.from({ length: 95 }, (_, index) => 32 + index));
  const { keys, unsupported } = toKeystrokes(ascii);
  expect(unsupported).toEqual([]);
  expect(new Set(keys.map(({ code, shift }) => `${code} ${shift}`)).size).toBe(95);
});

test("Shift is pressed only where the US layout needs it, and CRLF is one Enter", () => {
  const typed = toKeystrokes("aZ2@ |\r\n").keys.map(({ code, shift }) => (shift ? `Shift+${code}` : code));
  expect(typed).toEqual(["KeyA", "Shift+KeyZ", "Digit2", "Shift+Digit2", "Space", "Shift+Backslash", "Enter"]);
});

test("other characters are reported once", () => {
  expect(toKeystrokes("é😀aé").unsupported).toEqual(["é", "😀"]);
});
