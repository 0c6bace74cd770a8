import { Stack } from "@mantine/core";
import { IconChevronRight } from "@tabler/icons-react";
import type { ReactNode } from "react";

import { t } from "@/i18n";

import classes from "./ui.module.css";

/** Content that is shown on request. A form opens it when one of its fields has an error. */
export function Disclosure({ label, children }: { label: string; children: ReactNode }) {
  return (
    <details className={classes.disclosure}>
      <summary>
        <IconChevronRight size={15} aria-hidden />
        {label}
      </summary>
      <Stack mt="sm">{children}</Stack>
    </details>
  );
}

/** The form fields that most users do not need. */
export function Advanced({ children }: { children: ReactNode }) {
  return <Disclosure label={t("Advanced")}>{children}</Disclosure>;
}
