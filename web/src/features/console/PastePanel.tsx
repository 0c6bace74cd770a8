import { Button, Group, Textarea } from "@mantine/core";
import { useEffect, useRef, useState } from "react";

import { t } from "@/i18n";
import { errorText } from "@/ui";

import classes from "./console.module.css";

export interface Paster {
  description: string;
  /** Sends the text until the signal aborts. It rejects if not all of the text can be sent. */
  send: (text: string, signal: AbortSignal) => Promise<void>;
}

/** This is a panel because full-screen mode would hide a dialog. Closing it stops the typing. */
export function PastePanel({
  paster,
  connected,
  onClose,
}: {
  paster: Paster;
  connected: boolean;
  onClose: () => void;
}) {
  const [text, setText] = useState("");
  const [error, setError] = useState<string>();
  const [sending, setSending] = useState(false);
  const transfer = useRef<AbortController>(undefined);
  useEffect(() => () => transfer.current?.abort(), []);

  const send = () => {
    const { signal } = (transfer.current = new AbortController());
    setSending(true);
    paster.send(text, signal).then(
      () => {
        if (!signal.aborted) onClose();
      },
      (failure: unknown) => {
        setSending(false);
        setError(errorText(failure));
      },
    );
  };

  return (
    <div className={classes.paste}>
      <Textarea
        label={t("Text to paste")}
        description={paster.description}
        rows={3}
        autoFocus
        autoComplete="off"
        autoCapitalize="off"
        spellCheck={false}
        readOnly={sending}
        value={text}
        error={error}
        onChange={({ currentTarget }) => {
          setText(currentTarget.value);
          setError(undefined);
        }}
        onKeyDown={({ key }) => key === "Escape" && onClose()}
      />
      <Group justify="flex-end" gap={8} mt={8}>
        <Button variant="default" onClick={onClose}>
          {sending ? t("Stop typing") : t("Cancel")}
        </Button>
        <Button onClick={send} loading={sending} disabled={!text || !connected}>
          {t("Send text")}
        </Button>
      </Group>
    </div>
  );
}
