import { useMemo } from "react";

import { useGet } from "./query";

/** Privileges by ACL path; the value is 1 if the privilege propagates. */
export type Permissions = Record<string, Record<string, number>>;

export interface Can {
  /** Whether the user has one of the privileges on an ACL path such as /vms/100, /nodes/n1, /storage/nas or /. */
  (aclPath: string, ...anyOf: string[]): boolean;
  /** Whether the user has one of the privileges on any path. */
  anywhere(...anyOf: string[]): boolean;
}

/** The server lists each path whose privileges differ from its parent's; all other paths inherit. */
export function resolver(permissions: Permissions): Can {
  const can = (aclPath: string, ...anyOf: string[]) => {
    const own = permissions[aclPath];
    if (own) return anyOf.some((privilege) => privilege in own);
    for (let parent = aclPath; parent !== "/";) {
      parent = parent.slice(0, parent.lastIndexOf("/")) || "/";
      const inherited = permissions[parent];
      if (inherited) return anyOf.some((privilege) => inherited[privilege] === 1);
    }
    return false;
  };
  const all = new Set(Object.values(permissions).flatMap(Object.keys));
  return Object.assign(can, { anywhere: (...anyOf: string[]) => anyOf.some((privilege) => all.has(privilege)) });
}

export function usePermissions() {
  return useGet<Permissions>("/sauh/session/permissions", undefined, { poll: 30_000 });
}

/** Decides which actions to show. The server checks every request regardless. */
export function useCan(): Can {
  const { data } = usePermissions();
  return useMemo(() => resolver(data ?? {}), [data]);
}
