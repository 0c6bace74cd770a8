import { parseProperties, printProperties } from "@/api";
import { t } from "@/i18n";

export const periods = ["last", "hourly", "daily", "weekly", "monthly", "yearly"] as const;
export type Period = (typeof periods)[number];

/** The number of backups to keep for each period; "" if the period has no rule. */
export type Counts = Record<Period, number | "">;

/** The value of prune-backups. Jobs return it as an object, and storages as a property string. */
export type StoredRetention = string | Record<string, string | number> | undefined;

export const keepAll = "keep-all=1";

export function parseRetention(stored: StoredRetention): Counts {
  const values = typeof stored === "object" ? stored : parseProperties(stored);
  return Object.fromEntries(periods.map((period) => [period, Number(values[`keep-${period}`]) || ""])) as Counts;
}

/** The value of prune-backups, or "" if no period has a rule. */
export function printRetention(counts: Counts): string {
  return printProperties(Object.fromEntries(periods.map((period) => [`keep-${period}`, counts[period] || ""])));
}

/** The rules in canonical form; "" if all backups are kept. */
export const retentionRules = (stored: StoredRetention) => printRetention(parseRetention(stored));

/** "Keep last 3, 7 daily". */
export function describeRetention(stored: StoredRetention): string {
  const counts = parseRetention(stored);
  const texts: Record<Period, string> = {
    last: t("last {{n}}", { n: counts.last }),
    hourly: t("{{n}} hourly", { n: counts.hourly }),
    daily: t("{{n}} daily", { n: counts.daily }),
    weekly: t("{{n}} weekly", { n: counts.weekly }),
    monthly: t("{{n}} monthly", { n: counts.monthly }),
    yearly: t("{{n}} yearly", { n: counts.yearly }),
  };
  const rules = periods.filter((period) => counts[period]).map((period) => texts[period]);
  return rules.length > 0 ? t("Keep {{rules}}", { rules: rules.join(", ") }) : t("Keep all backups");
}
