import { formatNumber } from "./format";

/** The units per second in which the API stores bandwidth limits. The UI always uses MiB/s. */
const unitBytes = { KiB: 1024, MB: 1e6 };
export type BandwidthUnit = keyof typeof unitBytes;

const mib = 1024 ** 2;

/** A limit; "" if there is none. */
export type Limit = string | number;

/** A stored limit in MiB/s, rounded for display. A small limit never becomes 0, which means no limit. */
export function toMib(stored: Limit, unit: BandwidthUnit): Limit {
  if (stored === "") return "";
  const exact = (Number(stored) * unitBytes[unit]) / mib;
  return Number(exact < 1 ? exact.toPrecision(3) : exact.toFixed(2));
}

/** Converts a limit in MiB/s to the stored unit. If `entered` equals toMib(before), it returns `before` unchanged. */
export function fromMib(entered: Limit, unit: BandwidthUnit, before: Limit = ""): Limit {
  if (entered === "" || Number.isNaN(Number(entered))) return "";
  if (Number(entered) === toMib(before, unit)) return before;
  const exact = (Number(entered) * mib) / unitBytes[unit];
  return String(unit === "KiB" ? Math.ceil(exact) : Number(exact.toFixed(6)));
}

export function formatLimit(stored: Limit, unit: BandwidthUnit): string {
  return `${formatNumber(Number(toMib(stored, unit)), 6)} MiB/s`;
}
