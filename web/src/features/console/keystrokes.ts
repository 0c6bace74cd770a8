export interface Keystroke {
  keysym: number;
  /** The physical key, as a KeyboardEvent.code. */
  code: string;
  shift: boolean;
}

/** The keys of the US layout, with their characters without and with Shift. */
const symbols: Record<string, string> = {
  Backquote: "`~",
  Minus: "-_",
  Equal: "=+",
  BracketLeft: "[{",
  BracketRight: "]}",
  Backslash: "\\|",
  Semicolon: ";:",
  Quote: "'\"",
  Comma: ",<",
  Period: ".>",
  Slash: "/?",
  Space: " ",
  ...Object.fromEntries(Array.from(")!@#$%^&*(", (shifted, digit) => [`Digit${digit}`, `${digit}${shifted}`])),
};

function keystroke(character: string): Keystroke | undefined {
  if (character === "\n") return { keysym: 0xff0d, code: "Enter", shift: false };
  if (character === "\t") return { keysym: 0xff09, code: "Tab", shift: false };
  // The keysym of a printable ASCII character is its code.
  const keysym = character.charCodeAt(0);
  if (/^[a-zA-Z]$/.test(character)) return { keysym, code: `Key${character.toUpperCase()}`, shift: character < "a" };
  const [code, characters] = Object.entries(symbols).find(([, both]) => both.includes(character)) ?? [];
  return code ? { keysym, code, shift: characters?.[1] === character } : undefined;
}

/** The keystrokes that type a text on a US keyboard, and the characters that this keyboard does not have. */
export function toKeystrokes(text: string): { keys: Keystroke[]; unsupported: string[] } {
  const characters = Array.from(text.replaceAll(/\r\n?/g, "\n"));
  return {
    keys: characters.flatMap((character) => keystroke(character) ?? []),
    unsupported: [...new Set(characters.filter((character) => !keystroke(character)))],
  };
}
