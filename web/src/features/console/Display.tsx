import { Button } from "@mantine/core";
import RFB from "@novnc/novnc";
import { IconAspectRatio, IconKeyboard } from "@tabler/icons-react";
import { useRef, useState } from "react";

import { t } from "@/i18n";

import { mayTakeFocus, useConnection } from "./connection";
import classes from "./console.module.css";
import { ConsoleFrame, type ConsoleProps } from "./ConsoleFrame";
import { toKeystrokes } from "./keystrokes";

const shiftLeft = [0xffe1, "ShiftLeft"] as const;
const controlKeys = [
  [0xffe3, "ControlLeft"],
  [0xffe4, "ControlRight"],
] as const;

/** QEMU passes on one key event every 10 ms, and drops those that do not fit into its queue. */
const keyEventMs = 12;

async function typeText(connected: () => RFB | undefined, text: string, signal: AbortSignal): Promise<void> {
  const { keys, unsupported } = toKeystrokes(text);
  if (unsupported.length > 0)
    throw new Error(
      t("A US keyboard cannot type these characters: {{characters}}. Remove them and try again.", {
        characters: unsupported.slice(0, 10).join(" "),
      }),
    );
  const rfb = connected();
  for (const [typed, { keysym, code, shift }] of keys.entries()) {
    if (signal.aborted) return;
    if (!rfb || rfb !== connected())
      throw new Error(t("The connection was lost after {{typed}} characters.", { typed }));
    if (shift) rfb.sendKey(...shiftLeft, true);
    rfb.sendKey(keysym, code);
    if (shift) rfb.sendKey(...shiftLeft, false);
    await new Promise((resolve) => setTimeout(resolve, keyEventMs * (shift ? 4 : 2)));
  }
}

/** A guest's display, through noVNC. */
export default function Display(props: ConsoleProps) {
  const screen = useRef<HTMLDivElement>(null);
  const client = useRef<RFB>(undefined);
  const [scaled, setScaled] = useState(true);
  const focusScreen = () => client.current?.focus({ preventScroll: true });

  const connection = useConnection(props, !props.unavailable, (socket, { password }, ready) => {
    if (!screen.current) return () => {};
    const rfb = new RFB(screen.current, socket, { credentials: { password } });
    rfb.background = "transparent";
    const canvas = screen.current.querySelector("canvas");
    canvas?.setAttribute("role", "application");
    canvas?.setAttribute("aria-label", props.label);
    canvas?.setAttribute("tabindex", "0");
    // After Ctrl+], the release of Ctrl goes to another element, and the key would stay down in the guest.
    canvas?.addEventListener("blur", () => {
      for (const [keysym, code] of controlKeys) rfb.sendKey(keysym, code, false);
    });
    let ended = false;
    rfb.addEventListener("disconnect", () => (ended = true));
    rfb.addEventListener("connect", () => {
      client.current = rfb;
      rfb.scaleViewport = screen.current?.dataset.scaled === "true";
      ready();
      if (mayTakeFocus()) focusScreen();
    });
    return () => {
      client.current = undefined;
      if (!ended) rfb.disconnect();
    };
  });

  const toggleScaling = () => {
    if (client.current) client.current.scaleViewport = !scaled;
    setScaled(!scaled);
  };
  const sendCtrlAltDel = () => {
    client.current?.sendCtrlAltDel();
    focusScreen();
  };
  const tools = (
    <>
      <Button
        variant="default"
        leftSection={<IconKeyboard size={15} aria-hidden />}
        disabled={connection.phase !== "connected"}
        onClick={sendCtrlAltDel}
      >
        Ctrl+Alt+Del
      </Button>
      <Button variant="default" leftSection={<IconAspectRatio size={15} aria-hidden />} onClick={toggleScaling}>
        {scaled ? t("Actual size") : t("Scale to fit")}
      </Button>
    </>
  );
  const paster = {
    description: t("The text is typed key by key, so the guest needs no extra software. It must use the US layout."),
    send: (text: string, signal: AbortSignal) => typeText(() => client.current, text, signal),
  };
  return (
    <ConsoleFrame {...props} {...{ connection, tools, paster, focusScreen }}>
      <div ref={screen} className={classes.display} data-scaled={scaled} />
    </ConsoleFrame>
  );
}
