import { Loader, VisuallyHidden } from "@mantine/core";
import { IconCheck, IconX } from "@tabler/icons-react";

import { t } from "@/i18n";

import classes from "./migration.module.css";
import type { Step } from "./rounds";

interface StepsProps {
  steps: Step[];
  current: Step;
  outcome: "running" | "done" | "failed";
}

export function Steps({ steps, current, outcome }: StepsProps) {
  const labels: Record<Step, string> = {
    prepare: t("Prepare the target"),
    disks: t("Copy disks"),
    memory: t("Copy memory"),
    switchover: t("Switch over"),
  };
  const at = outcome === "done" ? steps.length : steps.indexOf(current);
  const appearances = {
    done: { tone: "good", icon: <IconCheck size={15} aria-hidden />, text: t("done") },
    running: { tone: "info", icon: <Loader size={12} color="var(--info)" aria-hidden />, text: t("in progress") },
    failed: { tone: "bad", icon: <IconX size={15} aria-hidden />, text: t("not completed") },
  };
  return (
    <ol className={classes.steps} aria-label={t("Phases")}>
      {steps.map((step, index) => {
        const appearance = index < at ? appearances.done : index === at ? appearances[outcome] : undefined;
        return (
          <li key={step} data-tone={appearance?.tone} aria-current={index === at ? "step" : undefined}>
            {appearance?.icon}
            {labels[step]}
            {appearance && <VisuallyHidden>, {appearance.text}</VisuallyHidden>}
          </li>
        );
      })}
    </ol>
  );
}
