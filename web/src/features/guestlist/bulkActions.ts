import {
  type Icon,
  IconArrowsRightLeft,
  IconMoon,
  IconPlayerPause,
  IconPlayerPlay,
  IconPlayerStop,
  IconPower,
} from "@tabler/icons-react";

import { type Guest, isActive, isContainer, type Params } from "@/api";
import { t } from "@/i18n";

export interface BulkAction {
  id: "start" | "shutdown" | "migrate" | "pause" | "hibernate" | "stop";
  label: string;
  icon: Icon;
  /** The question for a guest's name, or for "3 guests". */
  title: (name: string) => string;
  message: string;
  /** The last segment of the API path, and the parameters that the action always has. */
  method: string;
  params?: Params;
  /** All are required on each guest. */
  privileges: string[];
  appliesTo: (guest: Guest) => boolean;
  danger?: boolean;
}

export function bulkActions(): BulkAction[] {
  const power = ["VM.PowerMgmt"];
  const running = (guest: Guest) => guest.status === "running";
  const runningVm = (guest: Guest) => running(guest) && !isContainer(guest);
  return [
    {
      id: "start",
      label: t("Start"),
      icon: IconPlayerPlay,
      title: (name) => t("Start {{name}}?", { name }),
      message: t("Stopped guests start in their startup order, and paused guests resume."),
      method: "start",
      privileges: power,
      appliesTo: (guest) => !guest.template && (guest.status === "stopped" || guest.status === "paused"),
    },
    {
      id: "shutdown",
      label: t("Shut down"),
      icon: IconPower,
      title: (name) => t("Shut down {{name}}?", { name }),
      message: t("Each guest's operating system is asked to shut down, in reverse startup order."),
      method: "shutdown",
      privileges: power,
      appliesTo: running,
    },
    {
      id: "migrate",
      label: t("Migrate"),
      icon: IconArrowsRightLeft,
      title: (name) => t("Migrate {{name}}?", { name }),
      message: t(
        "Running VMs are migrated live, and running containers are restarted. Local disks are copied to the target node.",
      ),
      method: "migrate",
      params: { online: true, "with-local-disks": true },
      privileges: ["VM.Migrate"],
      appliesTo: (guest) => guest.status !== "unknown",
    },
    {
      id: "pause",
      label: t("Pause"),
      icon: IconPlayerPause,
      title: (name) => t("Pause {{name}}?", { name }),
      message: t("Paused guests keep their memory but do not run. Use Start to resume them."),
      method: "suspend",
      privileges: power,
      appliesTo: running,
    },
    {
      id: "hibernate",
      label: t("Hibernate"),
      icon: IconMoon,
      title: (name) => t("Hibernate {{name}}?", { name }),
      message: t("Each guest's memory is saved to a storage and the guest stops. Use Start to resume them."),
      method: "suspend",
      params: { "to-disk": true },
      privileges: [...power, "VM.Config.Disk"],
      appliesTo: runningVm,
    },
    {
      id: "stop",
      label: t("Stop"),
      icon: IconPlayerStop,
      title: (name) => t("Stop {{name}}?", { name }),
      message: t("This is like cutting the power. Data that a guest has not written to its disks is lost."),
      method: "shutdown",
      params: { timeout: 0, "force-stop": true },
      privileges: power,
      appliesTo: isActive,
      danger: true,
    },
  ];
}
