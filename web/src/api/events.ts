import { sleep, url } from "./client";
import { refresh } from "./query";

const kinds = ["guest", "node", "ha", "config", "replication", "task", "lost"];
const reconnectMs = 3000;

/**
 * Refreshes the screen on every cluster event, until the returned function is called. A browser opens only six
 * connections to a node, so the tab that holds the lock keeps the one event stream and notifies the other tabs.
 */
export function followEvents(): () => void {
  const stop = new AbortController();
  const tabs = new BroadcastChannel("sauh.events");
  tabs.addEventListener("message", refresh);

  const stream = () =>
    new Promise<void>((resolve) => {
      const source = new EventSource(url("/sauh/events"));
      const close = () => {
        source.close();
        stop.signal.removeEventListener("abort", close);
        resolve();
      };
      for (const kind of kinds)
        source.addEventListener(kind, () => {
          refresh();
          tabs.postMessage(kind);
        });
      source.addEventListener("error", close);
      stop.signal.addEventListener("abort", close);
    });

  navigator.locks
    .request("sauh.events", { signal: stop.signal }, async () => {
      while (!stop.signal.aborted) {
        await stream();
        if (!stop.signal.aborted) await sleep(reconnectMs);
      }
    })
    .catch(() => {
      // This tab stopped before it got the lock.
    });

  return () => {
    stop.abort();
    tabs.close();
  };
}
