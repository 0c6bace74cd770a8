import { useEffect, useRef, useState } from "react";

import { api, path } from "@/api";

const pageSize = 200;
const followIntervalMs = 2000;

/** The response has the first entry's cursor, the entries and the last entry's cursor, or is empty. */
async function read(node: string, service: string, cursor: { startcursor?: string; endcursor?: string }) {
  const lastentries = cursor.startcursor ? 10 * pageSize : pageSize;
  const data = await api.get<string[]>(path`/nodes/${node}/journal`, {
    service: service || undefined,
    lastentries,
    ...cursor,
  });
  return { first: data[0], last: data.at(-1), lines: data.slice(1, -1) };
}

/** Loads the newest entries and, while following, later ones. Remount the component to change the node or service. */
export function useJournal(node: string, service: string, follow: boolean) {
  const [log, setLog] = useState<{ lines: string[]; older?: string }>();
  const [error, setError] = useState<unknown>();
  const [busy, setBusy] = useState(false);
  const last = useRef<string>(undefined);

  useEffect(() => {
    let active = true;
    let timer: number | undefined;
    const poll = async () => {
      try {
        const page = await read(node, service, { startcursor: last.current });
        if (!active) return;
        const initial = !last.current;
        last.current = page.last ?? last.current;
        setError(undefined);
        if (initial) setLog({ lines: page.lines, older: page.lines.length < pageSize ? undefined : page.first });
        else if (page.lines.length > 0) setLog((old) => old && { ...old, lines: [...old.lines, ...page.lines] });
      } catch (failure) {
        if (active) setError(failure);
      }
      if (active && follow) timer = window.setTimeout(() => void poll(), followIntervalMs);
    };
    if (follow || !last.current) void poll();
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, [node, service, follow]);

  const loadOlder = async () => {
    setBusy(true);
    try {
      const page = await read(node, service, { endcursor: log?.older });
      const older = page.lines.length < pageSize ? undefined : page.first;
      setLog((old) => old && { lines: [...page.lines, ...old.lines], older });
      setError(undefined);
    } catch (failure) {
      setError(failure);
    }
    setBusy(false);
  };
  return { lines: log?.lines, error, busy, loadOlder: log?.older ? loadOlder : undefined };
}
