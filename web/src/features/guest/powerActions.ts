import {
  IconBolt,
  IconMoon,
  IconPlayerPause,
  IconPlayerPlay,
  IconPlayerStop,
  IconPower,
  IconRefresh,
} from "@tabler/icons-react";

import { api, type Guest, guestLabel, guestPath, isActive, isContainer, type Params } from "@/api";
import { t } from "@/i18n";
import { type Action, confirm, followTask, run } from "@/ui";

/** On the guest's page, the prominent actions are buttons and the others are in the menu. */
export type GuestAction = Action & { prominent?: boolean };

export function powerActions(guest: Guest): GuestAction[] {
  const name = guestLabel(guest);
  const send = (verb: string, params?: Params) => api.post(`${guestPath(guest)}/status/${verb}`, params);
  const direct = (label: string, verb: string) => ({ label, onClick: () => run(`${label}: ${name}`, send(verb)) });
  const confirmAction = (
    label: string,
    title: string,
    message: string,
    verb: string,
    params?: Params,
    danger?: boolean,
  ) => ({
    label,
    onClick: () =>
      confirm({
        title,
        message,
        danger,
        submitLabel: label,
        onConfirm: () => followTask(`${label}: ${name}`, send(verb, params)),
      }),
  });
  const running = guest.status === "running";
  const runningVm = running && !isContainer(guest);
  const unsaved = t("Data that the guest has not written to its disks is lost.");
  return [
    { ...direct(t("Start"), "start"), icon: IconPlayerPlay, prominent: true, hidden: guest.status !== "stopped" },
    { ...direct(t("Resume"), "resume"), icon: IconPlayerPlay, prominent: true, hidden: guest.status !== "paused" },
    {
      ...confirmAction(
        t("Shut down"),
        t("Shut down {{name}}?", { name }),
        t("The guest's operating system is asked to shut down."),
        "shutdown",
      ),
      icon: IconPower,
      prominent: true,
      hidden: !running,
    },
    {
      ...confirmAction(
        t("Reboot"),
        t("Reboot {{name}}?", { name }),
        t("The guest shuts down and starts again. Pending changes are applied."),
        "reboot",
      ),
      icon: IconRefresh,
      hidden: !running,
    },
    { ...direct(t("Pause"), "suspend"), icon: IconPlayerPause, hidden: !running },
    {
      ...confirmAction(
        t("Hibernate"),
        t("Hibernate {{name}}?", { name }),
        t("The guest's memory is saved to a storage and the guest stops. It continues from there at its next start."),
        "suspend",
        { todisk: true },
      ),
      icon: IconMoon,
      hidden: !runningVm,
    },
    {
      ...confirmAction(
        t("Stop"),
        t("Stop {{name}}?", { name }),
        `${t("This is like cutting the guest's power.")} ${unsaved}`,
        "stop",
        { "overrule-shutdown": true },
        true,
      ),
      icon: IconPlayerStop,
      hidden: !isActive(guest),
    },
    {
      ...confirmAction(
        t("Reset"),
        t("Reset {{name}}?", { name }),
        `${t("This is like pressing the reset button.")} ${unsaved}`,
        "reset",
        undefined,
        true,
      ),
      icon: IconBolt,
      hidden: !runningVm,
    },
  ];
}
