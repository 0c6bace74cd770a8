import { api, type Guest, type GuestConfig, guestPath, type Params, useGet } from "@/api";
import { t } from "@/i18n";

import { type Config, toConfig } from "./config";

export interface PendingRow {
  key: string;
  value?: string | number;
  pending?: string | number;
  delete?: number;
  /** The reason why a change that usually applies immediately is pending. */
  why?: string;
}

export interface Versions {
  /** The configuration of the running guest. */
  current: Config;
  /** The configuration for its next start. */
  next: Config;
  pending: PendingRow[];
}

export function versions(rows: PendingRow[]): Versions {
  const config = (value: (row: PendingRow) => string | number | undefined) =>
    toConfig(Object.fromEntries(rows.map((row) => [row.key, value(row)])));
  return {
    current: config((row) => row.value),
    next: config((row) => (row.delete ? undefined : (row.pending ?? row.value))),
    pending: rows.filter((row) => row.delete || row.pending !== undefined),
  };
}

/** The next configuration, and the keys whose removal is pending. */
export function allKeys({ current, next }: Versions): Config {
  const all = { ...current };
  for (const [key, value] of Object.entries(next)) all[key] = value ?? all[key];
  return all;
}

export function usePending(guest: Guest) {
  return useGet<PendingRow[]>(`${guestPath(guest)}/pending`);
}

/** Changes the configuration, unless one of the keys no longer has the value that the user saw. */
export async function updateIfUnchanged(guest: Guest, seen: Config, keys: string[], params: Params): Promise<void> {
  const apiPath = `${guestPath(guest)}/config`;
  const config = toConfig(await api.get<GuestConfig>(apiPath));
  if (keys.some((key) => config[key] !== seen[key]))
    throw new Error(t("This setting has changed in the meantime. Check its new value and start again."));
  await api.put(apiPath, { ...params, digest: config.digest });
}
