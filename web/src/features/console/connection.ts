import { useEffect, useEffectEvent, useState } from "react";

import { api, ApiError, url } from "@/api";
import { t } from "@/i18n";

export interface Ticket {
  user: string;
  ticket: string;
  port: string;
  password?: string;
}

export interface Endpoint {
  /** The API path of the guest or node. The console connects again when it changes. */
  base: string;
  /** "display", a guest's port such as "serial0", a container's "tty", or a node's "shell". */
  port: string;
}

export interface ConnectionState {
  phase: "connecting" | "connected" | "reconnecting" | "ended" | "refused";
  /** Why the last attempts failed. */
  error?: unknown;
}

export interface Connection extends ConnectionState {
  restart: () => void;
}

/** Speaks the console's protocol on a new socket, calls ready after the login, and returns its cleanup. */
export type Attach = (socket: WebSocket, ticket: Ticket, ready: () => void) => () => void;

const firstDelayMs = 250;
const maxDelayMs = 4000;
const loginTimeoutMs = 20_000;
/** Attempts fail briefly during every migration and restart, so the first failures show no error. */
const silentFailures = 3;
const normalClosure = 1000;

function requestTicket({ base, port }: Endpoint): Promise<Ticket> {
  if (port === "display") return api.post(`${base}/vncproxy`, { websocket: true, "generate-password": true });
  return api.post(`${base}/termproxy`, port.startsWith("serial") ? { serial: port } : undefined);
}

/** Keeps a console connected until the returned function is called. Each attempt needs a new ticket. */
function keepConnected(endpoint: Endpoint, attach: Attach, report: (state: ConnectionState) => void): () => void {
  let stopped = false;
  let failures = 0;
  let timer: number | undefined;
  let release: (() => void) | undefined;

  const retry = (error?: unknown) => {
    report({ phase: "reconnecting", error: failures >= silentFailures ? error : undefined });
    timer = setTimeout(connect, Math.min(firstDelayMs * 2 ** failures++, maxDelayMs));
  };

  const open = (ticket: Ticket) => {
    const address = url(`${endpoint.base}/vncwebsocket`, { port: ticket.port, vncticket: ticket.ticket });
    const socket = new WebSocket(location.origin.replace(/^http/, "ws") + address, "binary");
    socket.binaryType = "arraybuffer";
    let loggedIn = false;
    const detach = attach(socket, ticket, () => {
      clearTimeout(timer);
      loggedIn = true;
      failures = 0;
      report({ phase: "connected" });
    });
    const onClose = ({ code, reason }: Pick<CloseEvent, "code" | "reason">) => {
      release?.();
      // A shell that the user has exited stays closed. A guest's console also closes normally when the guest migrates.
      if (endpoint.port === "shell" && loggedIn && code === normalClosure) report({ phase: "ended" });
      else
        retry(
          new Error(
            reason || t("The WebSocket connection fails. If you use a proxy, check that it allows WebSockets."),
          ),
        );
    };
    release = () => {
      release = undefined;
      clearTimeout(timer);
      socket.removeEventListener("close", onClose);
      detach();
      socket.close();
    };
    socket.addEventListener("close", onClose);
    timer = setTimeout(() => onClose({ code: 0, reason: "" }), loginTimeoutMs);
  };

  function connect() {
    requestTicket(endpoint).then(
      (ticket) => {
        if (!stopped) open(ticket);
      },
      (error: unknown) => {
        if (stopped) return;
        if (error instanceof ApiError && error.status === 403) report({ phase: "refused", error });
        else retry(error);
      },
    );
  }

  connect();
  return () => {
    stopped = true;
    clearTimeout(timer);
    release?.();
  };
}

export function useConnection({ base, port }: Endpoint, enabled: boolean, attach: Attach): Connection {
  const [state, setState] = useState<ConnectionState>({ phase: "connecting" });
  const [session, setSession] = useState(1);
  const onSocket = useEffectEvent(attach);
  useEffect(() => {
    if (!enabled || !session) return;
    const stop = keepConnected({ base, port }, (...args) => onSocket(...args), setState);
    return () => {
      stop();
      setState(({ phase }) => ({
        phase: phase === "connected" || phase === "reconnecting" ? "reconnecting" : "connecting",
      }));
    };
  }, [base, port, enabled, session]);
  return { ...state, restart: () => setSession(session + 1) };
}

/** Whether a newly connected console may take the focus. It must not while the user works elsewhere. */
export function mayTakeFocus(): boolean {
  return !document.activeElement?.closest("input, textarea, select, [role=dialog], [role=menu], [role=tree]");
}
