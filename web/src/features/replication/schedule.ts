import { plural, t } from "@/i18n";

export const defaultSchedule = "*/15";

export const presets = ["every 30s", "*/1", "*/5", "*/15", "*/30", "hourly", "*/6:00", "daily", "weekly"];

const seconds = (n: number) => plural(n, "Every second", "Every {{count}} seconds");
const minutes = (n: number) => plural(n, "Every minute", "Every {{count}} minutes");
const hours = (n: number) => plural(n, "Every hour", "Every {{count}} hours");

/** A schedule in words, or undefined if it has no short description. */
export function describeSchedule(schedule: string): string | undefined {
  const text = schedule.trim().toLowerCase();
  if (text === "minutely") return minutes(1);
  if (text === "hourly") return hours(1);
  if (text === "daily") return t("Daily at {{time}}", { time: "00:00" });
  if (text === "weekly") return t("Mondays at {{time}}", { time: "00:00" });
  if (text === "monthly") return t("On the first day of each month");

  const [, count, unit] = /^every (\d+)([smh])$/.exec(text) ?? [];
  if (count) return (unit === "s" ? seconds : unit === "m" ? minutes : hours)(Number(count));

  // A step restarts with each hour or day, so it is regular only if it divides that period.
  const minuteStep = Number(/^\*\/(\d+)$/.exec(text)?.[1]);
  if (60 % minuteStep === 0) return minutes(minuteStep);
  const hourStep = Number(/^\*\/(\d+):0?0$/.exec(text)?.[1]);
  if (24 % hourStep === 0) return hours(hourStep);

  const [, weekdays, hour, minute] = /^(mon\.\.fri |sat |sun )?(\d\d?):(\d\d?)$/.exec(text) ?? [];
  if (!hour || !minute) return undefined;
  const time = `${hour.padStart(2, "0")}:${minute.padStart(2, "0")}`;
  if (weekdays === "sat ") return t("Saturdays at {{time}}", { time });
  if (weekdays === "sun ") return t("Sundays at {{time}}", { time });
  return weekdays ? t("Monday to Friday at {{time}}", { time }) : t("Daily at {{time}}", { time });
}
