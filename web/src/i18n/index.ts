import i18next from "i18next";

export const languages = { en: "English", id: "Bahasa Indonesia" } as const;
export type Language = keyof typeof languages;

type Values = Record<string, string | number>;

const storageKey = "sauh.language";

void i18next.init({
  lng: "en",
  resources: {},
  initAsync: false,
  keySeparator: false,
  nsSeparator: false,
  // React escapes what it renders.
  interpolation: { escapeValue: false },
});

/** Translates an English text. The text must be a string literal, so that the catalog test finds it. */
export function t(text: string, values?: Values): string {
  return i18next.t(text, { replace: values ?? {} });
}

/** Translates one of two English texts, chosen by count. Both may use {{count}}. */
export function plural(count: number, one: string, other: string, values?: Values): string {
  return t(count === 1 ? one : other, { ...values, count: count.toLocaleString(language()) });
}

export function language(): Language {
  return i18next.language === "id" ? "id" : "en";
}

/** Loads the language that the user chose, or else the browser's. It falls back to English. */
export async function initLanguage(): Promise<void> {
  const wanted = localStorage.getItem(storageKey) ?? navigator.language.split("-")[0];
  if (wanted !== "id") return;
  const catalog = await import("./indonesian").catch(() => undefined);
  if (!catalog) return;
  i18next.addResourceBundle("id", "translation", catalog.default);
  await i18next.changeLanguage("id");
  document.documentElement.lang = "id";
}

export function setLanguage(next: Language): void {
  localStorage.setItem(storageKey, next);
  location.reload();
}
