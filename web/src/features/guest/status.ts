import { type Guest, guestPath, useGet, withPause } from "@/api";

interface CurrentStatus extends Pick<Guest, "moving-to" | "unenforced-limits"> {
  status: string;
  qmpstatus?: string;
  lock?: string;
  uptime: number;
  cpu: number;
  mem: number;
}

/** The cluster's list is a few seconds old, so the guest's page queries the guest's node. */
export function useLiveGuest(guest: Guest): Guest {
  const enabled = guest.status !== "unknown";
  const { data, error } = useGet<CurrentStatus>(`${guestPath(guest)}/status/current`, undefined, {
    poll: 2000,
    enabled,
  });
  if (!data || error || !enabled) return guest;
  const { status, qmpstatus, lock, uptime, cpu, mem } = data;
  const details = { "moving-to": data["moving-to"], "unenforced-limits": data["unenforced-limits"] };
  return withPause({ ...guest, ...details, status, qmpstatus, lock, uptime, cpu, mem });
}
