import { Stack, UnstyledButton } from "@mantine/core";
import { IconChevronDown, IconChevronRight } from "@tabler/icons-react";
import type { ReactNode } from "react";

import { t } from "@/i18n";

import classes from "./hardware.module.css";

/** The fields of a form that most users leave alone. */
export function Advanced(props: { open: boolean; onChange: (open: boolean) => void; children: ReactNode }) {
  const Chevron = props.open ? IconChevronDown : IconChevronRight;
  return (
    <Stack>
      <UnstyledButton
        className={classes.advanced}
        aria-expanded={props.open}
        onClick={() => props.onChange(!props.open)}
      >
        <Chevron size={15} aria-hidden />
        {t("Advanced")}
      </UnstyledButton>
      {props.open && props.children}
    </Stack>
  );
}
