import type { UseFormReturnType } from "@mantine/form";

import type { Draft } from "./draft";
import type { Plan } from "./usePlan";

type Change = string | number | null | { currentTarget: { value: string } };
type Flag = "start" | "ha" | "tpm" | "agent";

/** Connects inputs to a form that holds only what the user entered; they show the plan's value. */
export function bind(form: UseFormReturnType<Partial<Draft>>, draft: Draft) {
  const common = (name: keyof Draft) => ({ error: form.errors[name], "data-path": name });
  const text = (name: Exclude<keyof Draft, Flag>) => ({
    ...common(name),
    value: draft[name],
    onChange: (change: Change) => {
      const value = typeof change === "object" ? (change?.currentTarget.value ?? "") : String(change);
      form.setFieldValue(name, value);
    },
  });
  return {
    text,
    flag: (name: Flag) => ({
      ...common(name),
      checked: draft[name],
      onChange: (event: { currentTarget: { checked: boolean } }) =>
        form.setFieldValue(name, event.currentTarget.checked),
    }),
  };
}

export interface SectionProps {
  plan: Plan;
  input: ReturnType<typeof bind>;
  /** The guest exists, so what only its creation uses can no longer change. */
  created: boolean;
}
