import { notifications } from "@mantine/notifications";
import { IconAlertTriangle, IconCheck, IconX } from "@tabler/icons-react";

import { isUpid, taskState, taskWarnings, waitTask } from "@/api";
import { t } from "@/i18n";

import { sentence } from "./format";
import { href, TextLink } from "./links";
import { errorText } from "./states";
import { LiveTaskProgress } from "./TaskProgress";

const common = () => ({ withBorder: true, closeButtonProps: { "aria-label": t("Dismiss") } });
const success = { color: "sea", icon: <IconCheck size={16} aria-hidden />, autoClose: 4000, role: "status" };
const failure = { color: "red", icon: <IconX size={16} aria-hidden />, autoClose: false, role: "alert" } as const;
const warning = {
  color: "yellow",
  icon: <IconAlertTriangle size={16} aria-hidden />,
  autoClose: 20_000,
  role: "status",
};

/** The log has the other warnings. */
const shownWarnings = 2;

export function notify(title: string): void {
  notifications.show({ ...common(), ...success, title, message: undefined });
}

export function notifyError(title: string, error: unknown): void {
  notifications.show({ ...common(), ...failure, title, message: errorText(error) });
}

/**
 * Follows the task that a request starts in a notification. It resolves as soon as the server has accepted the request,
 * and rejects if the server refuses it, so a dialog can close or show the error.
 */
export async function followTask(title: string, request: Promise<unknown>): Promise<void> {
  const upid = await request;
  if (!isUpid(upid)) return notify(title);
  const withLog = (text: string) => (
    <>
      {text} <TextLink to={href.task(upid)}>{t("View log")}</TextLink>
    </>
  );
  const id = notifications.show({
    ...common(),
    title,
    message: (
      <>
        {withLog(t("In progress."))}
        <LiveTaskProgress upid={upid} />
      </>
    ),
    loading: true,
    autoClose: false,
    role: "status",
  });
  const finish = (appearance: typeof success | typeof failure | typeof warning, text: string) => {
    // The user may have dismissed the first notification, and must still learn of a failure.
    notifications.hide(id);
    notifications.show({ ...common(), ...appearance, title, message: withLog(text) });
  };
  waitTask(upid).then(
    async (task) => {
      if (!task || taskState(task) !== "warning") return finish(success, t("Done."));
      const reasons = await taskWarnings(upid).catch(() => []);
      finish(
        warning,
        [
          t("Finished with warnings."),
          ...reasons.slice(0, shownWarnings).map((text) => sentence(text).replace(/\.?$/, ".")),
        ].join(" "),
      );
    },
    (error: unknown) => finish(failure, errorText(error)),
  );
}

/** For a button without a dialog: like followTask, but a refusal also becomes a notification. */
export function run(title: string, request: Promise<unknown>): void {
  followTask(title, request).catch((error: unknown) => notifyError(title, error));
}
