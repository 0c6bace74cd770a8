export const languages = { en: "English", id: "Bahasa Indonesia" } as const;
export type Language = keyof typeof languages;

type Values = Record<string, string | number>;

const storageKey = "sauh.language";

let current: Language = "en";
let translations = new Map<string, string>();

/** Translates an English text. The text must be a string literal, so that the catalog test finds it. */
export function t(text: string, values?: Values): string {
  const translated = translations.get(text) ?? text;
  return values ? translated.replace(/\{\{(\w+)\}\}/g, (_, name: string) => String(values[name] ?? "")) : translated;
}

/** Translates one of two English texts, chosen by count. Both may use {{count}}. */
export function plural(count: number, one: string, other: string, values?: Values): string {
  return t(count === 1 ? one : other, { ...values, count: count.toLocaleString(language()) });
}

export function language(): Language {
  return current;
}

/** Loads the language that the user chose, or else the browser's. It falls back to English. */
export async function initLanguage(): Promise<void> {
  const wanted = localStorage.getItem(storageKey) ?? navigator.language.split("-")[0];
  if (wanted !== "id") return;
  const catalog = await import("./indonesian").catch(() => undefined);
  if (!catalog) return;
  translations = new Map(Object.entries(catalog.default));
  current = "id";
  document.documentElement.lang = "id";
}

export function setLanguage(next: Language): void {
  localStorage.setItem(storageKey, next);
  location.reload();
}
