import type { UseFormReturnType } from "@mantine/form";
import type { ReactNode } from "react";

import type { Draft } from "./draft";
import type { Plan } from "./usePlan";

type Change = string | number | null | { currentTarget: { value: string } };
/** The names of the fields that hold a T. */
type Names<D, T> = { [K in keyof D]: D[K] extends T ? K : never }[keyof D] & string;

interface InputProps {
  error: ReactNode;
  "data-path": string;
}

interface Binding<Text, Flag> {
  text: (name: Text) => InputProps & { value: string; onChange: (change: Change) => void };
  flag: (
    name: Flag,
  ) => InputProps & { checked: boolean; onChange: (event: { currentTarget: { checked: boolean } }) => void };
}

/** Connects inputs to a form that holds only what the user entered; they show the plan's value. */
export function bind<D>(form: UseFormReturnType<Partial<D>>, draft: D): Inputs<D> {
  const set = form.setFieldValue as (name: string, value: string | boolean) => void;
  const common = (name: string) => ({ error: form.errors[name], "data-path": name });
  const text = (name: Names<D, string>) => ({
    ...common(name),
    value: draft[name] as string,
    onChange: (change: Change) => {
      const value = typeof change === "object" ? (change?.currentTarget.value ?? "") : String(change);
      set(name, value);
    },
  });
  return {
    text,
    flag: (name: Names<D, boolean>) => ({
      ...common(name),
      checked: draft[name] as boolean,
      onChange: (event: { currentTarget: { checked: boolean } }) => set(name, event.currentTarget.checked),
    }),
  };
}

/** The inputs of a draft. They also serve a component that needs only some of its fields. */
export type Inputs<D> = Binding<Names<D, string>, Names<D, boolean>>;

export interface SectionProps {
  plan: Plan;
  input: Inputs<Draft>;
  /** The guest already exists, so creation-only fields can no longer change. */
  created: boolean;
}
