import { ApiError, TaskError } from "@/api";
import type { Launched } from "@/api/wire";
import { t } from "@/i18n";
import { createStore, errorText } from "@/ui";

/** The launches of this page by guest ID, with their generated passwords. A reload forgets them. */
export const launches = createStore<Record<number, (Launched & { by: string }) | undefined>>({});

export function forgetLaunch(vmid: number): void {
  launches.set({ ...launches.get(), [vmid]: undefined });
}

/** The error to show for a launch. It has the generated password, unless the guest is known to be gone. */
export function launchFailed({ vmid, user = "", password }: Launched, error: unknown): unknown {
  if (error instanceof TaskError && !/^interrupted:|the guest may remain/.test(error.message)) {
    forgetLaunch(vmid);
    return error;
  }
  if (!password) return error;
  const text = t("Guest {{vmid}} may exist. {{password}} is the password of {{user}}; save it now.", {
    vmid,
    user,
    password,
  });
  return new ApiError(`${errorText(error).replace(/\.$/, "")}. ${text}`, 500);
}
