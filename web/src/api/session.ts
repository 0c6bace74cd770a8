import { useQuery } from "@tanstack/react-query";
import { createContext, use } from "react";

import { api, ApiError, get, setCsrfToken } from "./client";
import { queryClient } from "./query";
import type { Session } from "./wire";

export type { Session };

const sessionKey = ["/sauh/session"];
const heartbeatMs = 3000;
/** A node without quorum or under load still responds within this time. */
const heartbeatTimeoutMs = 8000;

/** Polls the session, which also shows whether this node still responds. The data is null when nobody is logged in. */
export function useSessionQuery() {
  return useQuery<Session | null, ApiError>({
    queryKey: sessionKey,
    queryFn: async () => {
      try {
        const session = await get<Session>("/sauh/session", undefined, heartbeatTimeoutMs);
        setCsrfToken(session.CSRFPreventionToken);
        return session;
      } catch (error) {
        if (error instanceof ApiError && error.status === 401) return null;
        throw error;
      }
    },
    // A standalone node ends the session when it creates or joins a cluster, and the page must stay to show the result.
    refetchInterval: ({ state: { data } }) => (data === null || data?.cluster === "" ? false : heartbeatMs),
    refetchOnWindowFocus: ({ state: { data } }) => data?.cluster !== "",
  });
}

export function reloadSession(): Promise<void> {
  return queryClient.invalidateQueries({ queryKey: sessionKey });
}

export async function logOut(): Promise<void> {
  await api.delete("/sauh/session");
  // Loading a new page discards all of this user's cached data.
  location.assign("/");
}

export const SessionContext = createContext<Omit<Session, "CSRFPreventionToken"> | null>(null);

/** The logged-in user, this node, and the quorum. */
export function useSession(): Omit<Session, "CSRFPreventionToken"> {
  const session = use(SessionContext);
  if (!session) throw new Error("useSession requires a login");
  return session;
}

/** Some operations affect the hosts themselves, and only root@pam may run them. */
export function useIsRoot(): boolean {
  return useSession().username === "root@pam";
}
