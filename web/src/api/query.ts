import { QueryClient, useQuery, type UseQueryResult } from "@tanstack/react-query";

import { type ApiError, get, onWrite, type Params } from "./client";

export const queryClient = new QueryClient({
  // The API reports most refusals as 500, so a retry would only delay the error. Polling repeats the request anyway.
  // A cluster is often reachable while the browser believes that it is offline.
  defaultOptions: { queries: { retry: false, networkMode: "always", staleTime: 1000 } },
});

export type Query<T> = UseQueryResult<T, ApiError>;

export interface GetOptions {
  /** Milliseconds between requests while the browser tab is visible. The default is 5000; false turns polling off. */
  poll?: number | false;
  /** Whether cluster events and writes also refresh the data. Turn it off for constant or expensive data. */
  live?: boolean;
  enabled?: boolean;
}

/** Reads a path and keeps the result current. After an error, data keeps its last value. */
export function useGet<T>(apiPath: string, params?: Params, options: GetOptions = {}): Query<T> {
  const { poll = 5000, live = true, enabled = true } = options;
  return useQuery<T, ApiError>({
    queryKey: [apiPath, params ?? {}],
    queryFn: () => get<T>(apiPath, params),
    refetchInterval: poll,
    refetchOnWindowFocus: live,
    meta: { live },
    enabled,
  });
}

const refreshIntervalMs = 700;
let lastRefresh = 0;
let scheduled = false;

/** Reloads the live data on the screen. A burst of calls causes one refresh at its start and one after its end. */
export function refresh(): void {
  if (scheduled) return;
  scheduled = true;
  setTimeout(
    () => {
      scheduled = false;
      lastRefresh = Date.now();
      void queryClient.invalidateQueries(
        { predicate: (query) => query.meta?.live === true, refetchType: document.hidden ? "none" : "active" },
        { cancelRefetch: false },
      );
    },
    Math.max(0, lastRefresh + refreshIntervalMs - Date.now()),
  );
}

onWrite(refresh);
