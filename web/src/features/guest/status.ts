import { type Guest, guestPath, useGet } from "@/api";

interface CurrentStatus {
  status: string;
  qmpstatus?: string;
  lock?: string;
  uptime: number;
  cpu: number;
  mem: number;
}

/** The cluster's list is a few seconds old and shows a paused guest as running, so the guest's own page asks its node. */
export function useLiveGuest(guest: Guest): Guest {
  const enabled = guest.status !== "unknown";
  const { data, error } = useGet<CurrentStatus>(`${guestPath(guest)}/status/current`, undefined, {
    poll: 2000,
    enabled,
  });
  if (!data || error || !enabled) return guest;
  const { lock, uptime, cpu, mem } = data;
  const paused = data.status === "running" && ["paused", "suspended", "io-error"].includes(data.qmpstatus ?? "");
  return { ...guest, lock, uptime, cpu, mem, status: paused ? "paused" : data.status };
}
