import { type Params, setOrDelete, splitList } from "@/api";

import { isEnabled, type Job, selectionOf } from "./jobs";
import { defaultNotes, fromTemplate, toTemplate } from "./options";
import { keepAll, retentionRules } from "./retention";

export const schedulePresets = ["hourly", "*/6:00", "02:00", "21:00", "mon..fri 22:30", "sun 01:00", "monthly"];

/** The form of a job, or of a new one for the given guests. */
export function jobValues(job?: Job, vmids: number[] = []) {
  return {
    id: job?.id ?? "",
    storage: job?.storage ?? "",
    schedule: job ? (job.schedule ?? "") : "02:00",
    selection: job ? selectionOf(job) : vmids.length > 0 ? "guests" : "all",
    vmid: job ? splitList(job.vmid) : vmids.map(String),
    pool: job?.pool ?? "",
    exclude: splitList(job?.exclude),
    node: job?.node ?? "",
    mode: job?.mode ?? "snapshot",
    compress: job ? String(job.compress ?? "0") : "zstd",
    ownRetention: job?.["prune-backups"] !== undefined,
    "prune-backups": retentionRules(job?.["prune-backups"]),
    "notes-template": job ? fromTemplate(job["notes-template"]) : defaultNotes,
    bwlimit: (job?.bwlimit ?? "") as number | string,
    "repeat-missed": job?.["repeat-missed"] === 1,
    mailnotification:
      job?.["notification-mode"] === "notification-system" ? "always" : (job?.mailnotification ?? "always"),
    comment: job?.comment ?? "",
    enabled: job ? isEnabled(job) : true,
  };
}

export type JobValues = ReturnType<typeof jobValues>;

/** The options of a job. "" means that an option is not set. */
function options(values: JobValues): Record<string, string> {
  const { selection } = values;
  return {
    storage: values.storage,
    schedule: values.schedule.trim(),
    all: selection === "all" ? "1" : "",
    exclude: selection === "all" ? values.exclude.join(",") : "",
    pool: selection === "pool" ? values.pool : "",
    vmid: selection === "guests" ? values.vmid.join(",") : "",
    node: values.node,
    mode: values.mode,
    compress: values.compress,
    "prune-backups": values.ownRetention ? values["prune-backups"] || keepAll : "",
    "notes-template": toTemplate(values["notes-template"]),
    bwlimit: String(values.bwlimit),
    "repeat-missed": values["repeat-missed"] ? "1" : "",
    mailnotification: values.mailnotification === "failure" ? "failure" : "",
    comment: values.comment.trim(),
    enabled: values.enabled ? "1" : "0",
  };
}

export function createParams(values: JobValues): Params {
  return { id: values.id.trim() || undefined, ...setOrDelete(options(values), {}) };
}

/** Sends only changes, to preserve options that the form does not show or that another user has changed. */
export function updateParams(job: Job, values: JobValues): Params {
  const [before, after] = [options(jobValues(job)), options(values)];
  const changed = Object.fromEntries(Object.entries(after).filter(([name, value]) => value !== before[name]));
  // The API accepts notes only together with a storage.
  if (changed["notes-template"]) changed.storage = values.storage;
  // With notification-system, mailnotification has no effect.
  if (changed.mailnotification) changed["notification-mode"] = "";
  return setOrDelete(changed, job);
}
