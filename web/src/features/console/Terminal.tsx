import "@xterm/xterm/css/xterm.css";

import { useMantineTheme } from "@mantine/core";
import { FitAddon } from "@xterm/addon-fit";
import { Terminal as Xterm } from "@xterm/xterm";
import { useEffect, useRef } from "react";

import { t } from "@/i18n";

import { mayTakeFocus, type Ticket, useConnection } from "./connection";
import classes from "./console.module.css";
import { ConsoleFrame, type ConsoleProps } from "./ConsoleFrame";

/** The server closes a connection whose message exceeds 128 KiB. */
const chunkBytes = 32 * 1024;

/** Speaks the protocol of termproxy: a login line, "OK", and then raw output and framed input. */
function attachTerminal(terminal: Xterm, socket: WebSocket, ticket: Ticket, ready: () => void): () => void {
  let loggedIn = false;
  const encoder = new TextEncoder();
  const send = (message: string | Uint8Array<ArrayBuffer>) => {
    if (loggedIn && socket.readyState === WebSocket.OPEN) socket.send(message);
  };
  const sendInput = (bytes: Uint8Array) => {
    for (let at = 0; at < bytes.length; at += chunkBytes) {
      const chunk = bytes.subarray(at, at + chunkBytes);
      send(Uint8Array.from([...encoder.encode(`0:${chunk.length}:`), ...chunk]));
    }
  };
  const sendSize = () => send(`1:${terminal.cols}:${terminal.rows}:`);

  const onMessage = ({ data }: MessageEvent<ArrayBuffer>) => {
    terminal.write(new Uint8Array(data, loggedIn ? 0 : "OK".length));
    if (loggedIn) return;
    loggedIn = true;
    sendSize();
    ready();
    if (mayTakeFocus()) terminal.focus();
  };
  socket.addEventListener("open", () => socket.send(`${ticket.user}:${ticket.ticket}\n`));
  socket.addEventListener("message", onMessage);
  const listeners = [
    terminal.onData((text) => sendInput(encoder.encode(text))),
    terminal.onBinary((text) => sendInput(Uint8Array.from(text, (byte) => byte.charCodeAt(0)))),
    terminal.onResize(sendSize),
  ];
  return () => {
    socket.removeEventListener("message", onMessage);
    for (const listener of listeners) listener.dispose();
  };
}

/** A serial console or a node's shell, through xterm.js. Its scrollback is kept across reconnects. */
export default function Terminal(props: ConsoleProps) {
  const { label, port } = props;
  const screen = useRef<HTMLDivElement>(null);
  const terminal = useRef<Xterm>(undefined);
  const fontFamily = useMantineTheme().fontFamilyMonospace;

  useEffect(() => {
    if (!screen.current) return;
    const xterm = new Xterm({
      fontFamily,
      fontSize: 13,
      lineHeight: 1.15,
      scrollback: 5000,
      minimumContrastRatio: 4.5,
      theme: { background: "#070a0c", foreground: "#e2e8eb", cursor: "#5ad1b8" },
    });
    const fit = new FitAddon();
    xterm.loadAddon(fit);
    xterm.open(screen.current);
    const resize = new ResizeObserver(() => fit.fit());
    resize.observe(screen.current);
    terminal.current = xterm;
    return () => {
      resize.disconnect();
      xterm.dispose();
    };
  }, [fontFamily]);
  useEffect(() => terminal.current?.textarea?.setAttribute("aria-label", label), [label]);

  const connection = useConnection(props, !props.unavailable, (socket, ticket, ready) => {
    const xterm = terminal.current;
    if (!xterm) return () => {};
    // A new shell starts on its own line, below the output of the previous one.
    if (port === "shell" && xterm.buffer.active.cursorX > 0) xterm.write("\r\n");
    return attachTerminal(xterm, socket, ticket, ready);
  });

  const paster = {
    description: t("You can also paste directly into the terminal, with Ctrl+Shift+V or ⌘V."),
    send: async (text: string) => terminal.current?.paste(text),
  };
  return (
    <ConsoleFrame {...props} {...{ connection, paster }} focusScreen={() => terminal.current?.focus()}>
      <div ref={screen} className={classes.terminal} />
    </ConsoleFrame>
  );
}
