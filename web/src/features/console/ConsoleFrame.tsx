import { Button, Group, Loader } from "@mantine/core";
import { IconClipboardText, IconMaximize, IconMinimize, IconPlugConnectedX } from "@tabler/icons-react";
import { type KeyboardEvent, type ReactNode, useRef, useState, useSyncExternalStore } from "react";

import { t } from "@/i18n";
import { Empty, errorText, Status, type Tone } from "@/ui";

import type { Connection, Endpoint } from "./connection";
import classes from "./console.module.css";
import { PastePanel, type Paster } from "./PastePanel";

/** What the display and the terminal have in common. */
export interface ConsoleProps extends Endpoint {
  /** Names the screen for screen readers. */
  label: string;
  node: string;
  /** Controls at the start of the toolbar. */
  switcher?: ReactNode;
  /** Further buttons in the toolbar. */
  actions?: ReactNode;
  /** Shown instead of the screen while there is nothing to connect to. */
  unavailable?: ReactNode;
  hint?: string;
}

interface FrameProps extends ConsoleProps {
  connection: Connection;
  paster: Paster;
  tools?: ReactNode;
  focusScreen: () => void;
  children: ReactNode;
}

function stateOf({ connection, node, unavailable }: FrameProps): [Tone, string] {
  if (unavailable) return ["neutral", t("Not connected")];
  switch (connection.phase) {
    case "connected":
      return ["good", t("Connected to {{node}}", { node })];
    case "connecting":
      return ["info", t("Connecting")];
    case "reconnecting":
      return ["warn", t("Reconnecting")];
    default:
      return ["neutral", t("Not connected")];
  }
}

function Interruption({ connection: { phase, error, restart } }: { connection: Connection }) {
  const reason = error === undefined ? undefined : errorText(error);
  if (phase === "ended" || phase === "refused")
    return (
      <Empty
        icon={IconPlugConnectedX}
        title={phase === "ended" ? t("The session has ended") : t("Cannot open the console")}
        action={<Button onClick={restart}>{t("Reconnect")}</Button>}
      >
        {reason}
      </Empty>
    );
  return (
    <Group gap="sm" p="md" wrap="nowrap" fz="sm">
      <Loader size={16} aria-hidden style={{ flex: "none" }} />
      {reason ?? (phase === "connecting" ? t("Connecting") : t("Reconnecting"))}
    </Group>
  );
}

function onFullscreenChange(listener: () => void): () => void {
  document.addEventListener("fullscreenchange", listener);
  return () => document.removeEventListener("fullscreenchange", listener);
}

/** The toolbar, connection state and keyboard handling around a console's screen. */
export function ConsoleFrame(props: FrameProps) {
  const { connection, paster, switcher, tools, actions, unavailable, hint, focusScreen, children } = props;
  const frame = useRef<HTMLDivElement>(null);
  const pasteButton = useRef<HTMLButtonElement>(null);
  const fullscreen = useSyncExternalStore(onFullscreenChange, () => Boolean(document.fullscreenElement));
  const [pasting, setPasting] = useState(false);
  const connected = connection.phase === "connected" && !unavailable;
  const [tone, state] = stateOf(props);
  const FullscreenIcon = fullscreen ? IconMinimize : IconMaximize;

  // The screen captures Tab and Escape, so leaving it needs a shortcut. `sauh vm console` uses the same key.
  const leaveOnShortcut = (event: KeyboardEvent) => {
    if (!event.ctrlKey || event.altKey || (event.key !== "]" && event.code !== "BracketRight")) return;
    event.preventDefault();
    event.stopPropagation();
    pasteButton.current?.focus();
  };
  const toggleFullscreen = () => {
    const change = fullscreen ? document.exitFullscreen() : frame.current?.requestFullscreen();
    change?.then(focusScreen, focusScreen);
  };
  const closePaste = () => {
    setPasting(false);
    focusScreen();
  };

  return (
    <div ref={frame} className={classes.frame}>
      <div className={classes.toolbar}>
        <Group gap="sm">
          {switcher}
          <span role="status" aria-label={t("Connection")} className={classes.state}>
            <Status tone={tone}>{state}</Status>
          </span>
        </Group>
        <Group gap={8}>
          <Button
            ref={pasteButton}
            variant="default"
            leftSection={<IconClipboardText size={15} aria-hidden />}
            aria-expanded={pasting}
            onClick={() => setPasting(!pasting)}
          >
            {t("Paste")}
          </Button>
          {tools}
          {actions}
          {document.fullscreenEnabled && (
            <Button variant="default" leftSection={<FullscreenIcon size={15} aria-hidden />} onClick={toggleFullscreen}>
              {fullscreen ? t("Exit full screen") : t("Full screen")}
            </Button>
          )}
        </Group>
      </div>
      {pasting && <PastePanel {...{ paster, connected }} onClose={closePaste} />}
      <div className={classes.stage} onKeyDownCapture={leaveOnShortcut}>
        {children}
        {!connected && (
          <div className={classes.overlay}>
            <div>{unavailable ?? <Interruption connection={connection} />}</div>
          </div>
        )}
      </div>
      <div className={classes.footer}>
        <span>{t("Press Ctrl+] to leave the console.")}</span>
        {hint && <span>{hint}</span>}
      </div>
    </div>
  );
}
