import { language, t } from "@/i18n";

/** Shown in place of a value that is unknown or does not apply. */
export const noValue = "–";

// Creating a formatter takes far longer than using it, and long lists format thousands of values.
const numberFormats = new Map<string, Intl.NumberFormat>();

export function formatNumber(value: number, digits = 0): string {
  const key = `${language()} ${digits}`;
  const format = numberFormats.get(key) ?? new Intl.NumberFormat(language(), { maximumFractionDigits: digits });
  numberFormats.set(key, format);
  return format.format(value);
}

export function formatBytes(bytes: number | undefined): string {
  if (bytes === undefined) return noValue;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(Math.abs(bytes), 1)) / 10), units.length - 1);
  const value = bytes / 1024 ** power;
  return `${formatNumber(value, power > 0 && Math.abs(value) < 100 ? 1 : 0)} ${units[power]}`;
}

/** "3 GiB of 8 GiB". */
export function formatUsage(used: number, total: number): string {
  return t("{{used}} of {{total}}", { used: formatBytes(used), total: formatBytes(total) });
}

export function formatRate(bytesPerSecond: number | undefined): string {
  return bytesPerSecond === undefined ? noValue : `${formatBytes(bytesPerSecond)}/s`;
}

export function formatPercent(fraction: number | undefined): string {
  if (fraction === undefined || !Number.isFinite(fraction)) return noValue;
  return `${formatNumber(fraction * 100, fraction < 0.1 ? 1 : 0)}%`;
}

/** The two largest units: "182 ms", "2.1 s", "5 min 3 s", "3 d 4 h". */
export function formatDuration(seconds: number | undefined): string {
  if (seconds === undefined) return noValue;
  if (seconds > 0 && seconds < 1) return `${formatNumber(seconds * 1000)} ms`;
  if (seconds < 60) return t("{{n}} s", { n: formatNumber(Math.max(seconds, 0), 1) });
  const whole = Math.floor(seconds);
  const parts: [number, (n: number) => string][] = [
    [Math.floor(whole / 86400), (n) => t("{{n}} d", { n })],
    [Math.floor(whole / 3600) % 24, (n) => t("{{n}} h", { n })],
    [Math.floor(whole / 60) % 60, (n) => t("{{n}} min", { n })],
    [whole % 60, (n) => t("{{n}} s", { n })],
  ];
  const first = parts.findIndex(([n]) => n > 0);
  return parts
    .slice(first, first + 2)
    .filter(([n]) => n > 0)
    .map(([n, print]) => print(n))
    .join(" ");
}

/** Date and time in the browser's time zone. */
export function formatTime(unixSeconds: number | undefined): string {
  if (!unixSeconds) return noValue;
  return new Date(unixSeconds * 1000).toLocaleString(language(), {
    dateStyle: "medium",
    timeStyle: "medium",
    hourCycle: "h23",
  });
}

/** "5 min ago" or "in 30 s". */
export function formatRelative(unixSeconds: number, nowSeconds = Date.now() / 1000): string {
  const distance = Math.round(Math.abs(nowSeconds - unixSeconds));
  const unit = [86400, 3600, 60].find((size) => distance >= size) ?? 1;
  const time = formatDuration(distance - (distance % unit));
  if (distance === 0) return t("now");
  return unixSeconds < nowSeconds ? t("{{time}} ago", { time }) : t("in {{time}}", { time });
}

/** Starts a message from the server with a capital letter, unless it starts with a name such as n1 or net0. */
export function sentence(text: string): string {
  return text.replace(/^[a-z](?=[a-z]*[ ,])/, (letter) => letter.toUpperCase());
}

export function yesNo(value: unknown): string {
  return value ? t("Yes") : t("No");
}
