import { Group, Text } from "@mantine/core";
import { type Icon, IconCube, IconDeviceDesktop } from "@tabler/icons-react";
import { type ReactNode, useEffect, useState } from "react";

import { type Guest, isBootTest, isContainer, useSession } from "@/api";
import type { Task } from "@/api/wire";
import { t } from "@/i18n";

import { formatDuration, formatPercent, formatRelative, formatTime, formatUsage, noValue } from "./format";
import type { Tone } from "./states";
import classes from "./ui.module.css";

/** A colored dot. Color alone is not enough: give it a label unless text beside it says the same. */
export function Dot({ tone, label }: { tone: Tone; label?: string }) {
  return <span className={classes.dot} data-tone={tone} role={label && "img"} aria-label={label} title={label} />;
}

export function Status({ tone, title, children }: { tone: Tone; title?: string; children: ReactNode }) {
  return (
    <span className={classes.badge} data-tone={tone} title={title}>
      {children}
    </span>
  );
}

export function guestState(guest: Guest): { tone: Tone; label: string } {
  if (guest.template) return { tone: "neutral", label: t("Template") };
  if (guest.status === "unknown") return { tone: "warn", label: t("Unknown") };
  if (guest.frozen) return { tone: "bad", label: t("Frozen") };
  if (isBootTest(guest)) return { tone: "info", label: t("Boot test") };
  if (guest.lock === "migrate") return { tone: "info", label: t("Migrating") };
  if (guest.lock === "backup") return { tone: "info", label: t("Backing up") };
  if (guest.lock === "suspended") return { tone: "neutral", label: t("Hibernated") };
  if (guest.status === "running") return { tone: "good", label: t("Running") };
  if (guest.status === "stopped") return { tone: "neutral", label: t("Stopped") };
  return { tone: "warn", label: guest.status === "paused" ? t("Paused") : guest.status };
}

export function guestIcon(guest: Pick<Guest, "type">): Icon {
  return isContainer(guest) ? IconCube : IconDeviceDesktop;
}

/** Shows whether a guest is a VM or a container. Screen readers announce only containers. */
export function GuestIcon({ guest, size }: { guest: Guest; size: number }) {
  const iconProps = { size, stroke: 1.75, className: classes.guestIcon };
  return isContainer(guest) ? (
    <IconCube {...iconProps} role="img" aria-label={t("Container")} />
  ) : (
    <IconDeviceDesktop {...iconProps} aria-hidden />
  );
}

export function GuestStatus({ guest }: { guest: Guest }) {
  const { tone, label } = guestState(guest);
  return <Status tone={tone}>{label}</Status>;
}

export function NodeStatus({ online }: { online: boolean }) {
  return <Status tone={online ? "good" : "bad"}>{online ? t("Online") : t("Offline")}</Status>;
}

/** The name of the mode that HA reports for a node that takes no guests. */
export function nodeModeLabel(mode: string): string {
  return mode === "maintenance" ? t("Maintenance") : t("Shutting down");
}

export function NodeMode({ mode }: { mode: string | undefined }) {
  return mode ? <Status tone="warn">{nodeModeLabel(mode)}</Status> : null;
}

/** The state of an HA resource, such as a guest's hastate. Without quorum it is not updated, so it is grey. */
export function HaStatus({ state }: { state: string }) {
  const { quorate } = useSession();
  const states: Record<string, [Tone, string]> = {
    started: ["good", t("Started")],
    stopped: ["neutral", t("Stopped")],
    disabled: ["neutral", t("Disabled")],
    ignored: ["neutral", t("Ignored")],
    queued: ["info", t("Queued")],
    request_start: ["info", t("Starting")],
    request_stop: ["info", t("Stopping")],
    migrate: ["info", t("Migrating")],
    relocate: ["info", t("Relocating")],
    freeze: ["warn", t("Frozen")],
    fence: ["warn", t("Fencing")],
    recovery: ["warn", t("Recovering")],
    error: ["bad", t("Error")],
  };
  const [tone, label] = states[state] ?? ["info", state];
  if (!quorate)
    return (
      <Status tone="neutral" title={t("The last known state. HA is inactive without quorum.")}>
        {label}
      </Status>
    );
  return <Status tone={tone}>{label}</Status>;
}

/** A bar for a fraction. Unless plain is set, it turns amber at 80% and red at 90%. */
export function Meter({ value, label, plain }: { value: number; label: string; plain?: boolean }) {
  const percent = Math.round(Math.min(Math.max(value || 0, 0), 1) * 100);
  const tone = plain || percent < 80 ? undefined : percent < 90 ? "warn" : "bad";
  return (
    <div className={classes.meter} role="meter" aria-label={label} aria-valuenow={percent}>
      <div data-tone={tone} style={{ width: `${percent}%` }} />
    </div>
  );
}

/** "3 GiB of 8 GiB" and its percentage, above a bar. */
export function Usage({ used, total, label }: { used: number | undefined; total: number | undefined; label: string }) {
  if (used === undefined || !total) return noValue;
  return (
    <div style={{ minWidth: 140 }}>
      <Group justify="space-between" gap="xs" mb={4} wrap="nowrap">
        <Text size="xs" style={{ whiteSpace: "nowrap" }}>
          {formatUsage(used, total)}
        </Text>
        <Text size="xs" c="dimmed">
          {formatPercent(used / total)}
        </Text>
      </Group>
      <Meter value={used / total} label={label} />
    </div>
  );
}

/** The current time in Unix seconds, updated every second. */
export function useNow(): number {
  const [now, setNow] = useState(() => Date.now() / 1000);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now() / 1000), 1000);
    return () => clearInterval(timer);
  }, []);
  return now;
}

/** "5 min ago" or "in 30 s", with the exact time as its tooltip. */
export function RelativeTime({ time }: { time: number | undefined }) {
  const now = useNow();
  if (!time) return noValue;
  return (
    <time dateTime={new Date(time * 1000).toISOString()} title={formatTime(time)} style={{ whiteSpace: "nowrap" }}>
      {formatRelative(time, now)}
    </time>
  );
}

/** How long a task has run. */
export function Elapsed({ task }: { task: Task }) {
  const now = useNow();
  return formatDuration(Math.max(0, Math.round((task.endtime ?? now) - task.starttime)));
}
