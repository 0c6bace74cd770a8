import { type Params, path } from "@/api";
import { t } from "@/i18n";

/** A target or a matcher as the API returns it. */
export interface Entry {
  name: string;
  digest?: string;
  [setting: string]: string | number | string[] | undefined;
}

export const matchersPath = "/cluster/notifications/matchers";
export const targetsPath = (type: string) => path`/cluster/notifications/endpoints/${type}`;
export const entryPath = (base: string, name: string) => base + path`/${name}`;

export const aclPath = "/mapping/notifications";

export const targetTypes = (): Record<string, string> => ({
  webhook: "Webhook",
  smtp: "SMTP",
  sendmail: "Sendmail",
  gotify: "Gotify",
});

export const eventTypes = (): Record<string, string> => ({
  fencing: t("A node is fenced"),
  failover: t("Guests fail over"),
  "ha-protection": t("An HA guest is down or unprotected"),
  replication: t("A replication job fails"),
  vzdump: t("A backup finishes or fails"),
  "double-run": t("A guest runs on two nodes"),
  doctor: t("A health check finds a new error"),
  "package-updates": t("Package updates are available"),
  "cluster-update": t("A cluster update finishes or fails"),
  certificate: t("A certificate cannot be renewed"),
  "realm-sync": t("A scheduled realm sync fails"),
});

export const textOf = (entry: Entry | undefined, key: string) => String(entry?.[key] ?? "");

export function listOf(entry: Entry | undefined, key: string): string[] {
  const value = entry?.[key];
  return Array.isArray(value) ? value : [];
}

export const split = (text: string, separator: string | RegExp) =>
  text
    .split(separator)
    .map((item) => item.trim())
    .filter(Boolean);

export const toBase64 = (text: string) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

/** Text that is not base64, from a file that was edited directly, is returned as it is. */
export function fromBase64(text: string): string {
  try {
    return new TextDecoder().decode(Uint8Array.from(atob(text), (character) => character.charCodeAt(0)));
  } catch {
    return text;
  }
}

/** A header or a secret. Without a value, a secret keeps the stored one. */
export const encodePair = (name: string, value?: string) =>
  `name=${name}` + (value === undefined ? "" : `,value=${toBase64(value)}`);

export function decodePair(text: string): { name: string; value: string } {
  const part = (key: string) => new RegExp(`(?:^|,)${key}="?([^,"]*)`).exec(text)?.[1] ?? "";
  return { name: part("name"), value: fromBase64(part("value")) };
}

/** The parameters that create an entry, or that replace the settings of a stored one. Empty values are deleted. */
export function writeParams(name: string, settings: Params, stored?: Entry): Params {
  const isEmpty = (value: unknown) => value === "" || value === false || (Array.isArray(value) && value.length === 0);
  const set = Object.fromEntries(Object.entries(settings).filter(([, value]) => !isEmpty(value)));
  if (!stored) return { ...set, name };
  return { ...set, digest: stored.digest, delete: Object.keys(settings).filter((key) => !(key in set)) };
}
