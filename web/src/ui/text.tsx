import { ActionIcon, CopyButton, Group } from "@mantine/core";
import { IconCheck, IconCopy } from "@tabler/icons-react";
import { useLayoutEffect, useRef } from "react";

import { t } from "@/i18n";

import classes from "./ui.module.css";

export function Copy({ value, label }: { value: string; label?: string }) {
  return (
    <CopyButton value={value}>
      {({ copied, copy }) => (
        <ActionIcon onClick={copy} size={24} aria-label={copied ? t("Copied") : (label ?? t("Copy"))}>
          {copied ? <IconCheck size={14} aria-hidden /> : <IconCopy size={14} aria-hidden />}
        </ActionIcon>
      )}
    </CopyButton>
  );
}

/** A command or a secret, with a button that copies it. */
export function CopyBlock({ value, label }: { value: string; label?: string }) {
  return (
    <Group className={classes.text} justify="space-between" align="flex-start" wrap="nowrap" py={8}>
      <code style={{ font: "inherit", minWidth: 0, paddingTop: 3 }}>{value}</code>
      <Copy value={value} label={label} />
    </Group>
  );
}

interface PlainTextProps {
  text: string;
  label: string;
  maxHeight?: number | string;
  /** Keeps the end in view as the text grows, unless the user has scrolled up. */
  follow?: boolean;
}

/** A log or a file in a fixed-width font. */
export function PlainText({ text, label, maxHeight = "60vh", follow }: PlainTextProps) {
  const box = useRef<HTMLPreElement>(null);
  const atEnd = useRef(true);
  useLayoutEffect(() => {
    if (follow && text && atEnd.current) box.current?.scrollTo({ top: box.current.scrollHeight });
  }, [follow, text]);
  return (
    <pre
      ref={box}
      className={classes.text}
      style={{ maxHeight }}
      role="group"
      aria-label={label}
      // oxlint-disable-next-line jsx-a11y/no-noninteractive-tabindex -- keyboard users must be able to scroll it
      tabIndex={0}
      onScroll={({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
        atEnd.current = scrollHeight - scrollTop - clientHeight < 24;
      }}
    >
      {text}
    </pre>
  );
}
