import { path, useGet } from "@/api";
import type { Realm } from "@/api/wire";
import { t } from "@/i18n";
import { formatTime } from "@/ui";

export interface Token {
  tokenid: string;
  expire: number;
  privsep: number;
  comment?: string;
}

export interface User {
  userid: string;
  enable: number;
  expire: number;
  firstname?: string;
  lastname?: string;
  email?: string;
  comment?: string;
  /** Separated by commas. */
  groups: string;
  tokens: Token[];
}

export interface UserGroup {
  groupid: string;
  /** Separated by commas. */
  users: string;
  comment?: string;
}

export interface Role {
  roleid: string;
  /** Separated by commas. */
  privs: string;
  /** 1 for a built-in role. */
  special: number;
}

export type RealmOptions = Record<string, string | number | undefined>;

export interface Factor {
  id: string;
  type: "totp" | "recovery";
  description: string;
  created: number;
  enable: number;
}

// Access data changes only through API requests, which emit an event.
const slow = { poll: 30_000 };

export const useUsers = () => useGet<User[]>("/access/users", { full: true }, slow);
export const useGroups = () => useGet<UserGroup[]>("/access/groups", undefined, slow);
export const useRoles = () => useGet<Role[]>("/access/roles", undefined, slow);
export const useRealms = () => useGet<Realm[]>("/access/domains", undefined, slow);

export const userPath = (userid: string) => path`/access/users/${userid}`;
export const realmPath = (realm: string) => path`/access/domains/${realm}`;
export const isDirectory = (type: unknown) => type === "ldap" || type === "ad";
export const realmOf = (userid: string) => userid.slice(userid.lastIndexOf("@") + 1);

export function formatExpiry(expire: number): string {
  return expire ? formatTime(expire) : t("No expiry");
}

export function isExpired(expire: number): boolean {
  return expire > 0 && expire < Date.now() / 1000;
}

/** The value of a date input for an expiry time, in the browser's time zone. */
export function toDateInput(expire: number): string {
  const date = new Date(expire * 1000);
  return expire ? new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 10) : "";
}

/** The end of the chosen day, or 0 for never. An unchanged day keeps its exact time. */
export function fromDateInput(day: string, before = 0): number {
  if (day === toDateInput(before)) return before;
  return day ? new Date(`${day}T23:59:59`).getTime() / 1000 : 0;
}

export function realmTypeName(type: string): string {
  return (
    { pam: t("Linux accounts"), pve: t("Sauh accounts"), ldap: "LDAP", ad: "Active Directory" }[type] ??
    t("OpenID Connect")
  );
}
