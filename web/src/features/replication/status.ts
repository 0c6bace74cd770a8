import { t } from "@/i18n";
import type { Tone } from "@/ui";

import type { Job } from "./jobs";

type State = [tone: Tone, label: string, detail?: string];

function synchronousState(job: Job): State {
  const cause = job.rests ?? job.error;
  if (job.status === "in-sync") return ["good", t("In sync")];
  if (job.paused) return ["bad", t("Guest paused"), cause];
  if (job.status === "syncing") return ["warn", t("Syncing"), cause];
  return [job.error ? "bad" : "warn", t("Stale"), cause];
}

export function jobState(job: Job, sourceOnline: boolean): State {
  if (job.remove_job) return ["warn", t("Removing"), job.error];
  if (job.needless) return ["neutral", t("Not needed"), t("The guest has no local disks to replicate.")];
  if (job.disable) return ["neutral", t("Disabled")];
  if (job.source && !sourceOnline) return ["bad", t("Source offline")];
  if (job.status) return synchronousState(job);
  if (job.pid) return ["info", t("Syncing"), job.error];
  if (job.rests) return ["warn", t("Paused"), job.rests];
  if (job.error) return ["bad", t("Failed"), job.error];
  return job.last_sync ? ["good", t("Synced")] : ["info", t("Queued")];
}
