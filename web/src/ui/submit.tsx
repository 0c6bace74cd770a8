import type { UseFormReturnType } from "@mantine/form";
import { type SubmitEvent, useEffect, useRef, useState } from "react";

import { ApiError } from "@/api";
import { t } from "@/i18n";

import { sentence } from "./format";
import { ErrorNotice } from "./states";

export interface SubmitOptions<V> {
  form: UseFormReturnType<V>;
  /** Sends the request. If it rejects, the form shows the error and keeps its input. */
  onSubmit: (values: V) => Promise<unknown>;
  /** The field for each API parameter whose name differs from the field's. */
  fields?: Record<string, string>;
  /** The field that an error without a parameter concerns, judged by its kind or message. */
  fieldFor?: (error: ApiError) => string | undefined;
}

/** Some messages are worded as in Proxmox VE, because its clients match on them, and do not say what is allowed. */
function explain(message: string): string {
  if (message.includes("valid DNS name")) return t("Use letters, digits, hyphens and dots, as in a host name.");
  if (message.includes("valid user name")) return t("A user name cannot contain spaces, colons or slashes.");
  if (message.includes("invalid configuration ID"))
    return t("Use at least two letters, digits, hyphens or underscores, and start with a letter.");
  return sentence(message);
}

/** The input of a field, if it is on the screen. A closed Disclosure around it is opened. */
function reveal(field: string): HTMLElement | undefined {
  const inputs = [...document.querySelectorAll<HTMLElement>(`[data-path="${CSS.escape(field)}"]`)];
  inputs.at(-1)?.closest("details")?.setAttribute("open", "");
  return inputs.findLast((input) => input.checkVisibility());
}

/** Submits a form. An error goes to its field if the form shows that field, and is returned otherwise. */
export function useSubmit<V>({ form, onSubmit, fields, fieldFor }: SubmitOptions<V>, onDone?: () => void) {
  const [pending, setPending] = useState(false);
  const [error, setError] = useState<unknown>();

  /** Shows messages at their fields, focuses the topmost of these, and returns the messages that have no field. */
  const showAt = (messages: [field: string, message: string][]): string[] => {
    const inputs = messages.map(([field]) => reveal(field));
    for (const [index, [field, message]] of messages.entries())
      if (inputs[index]) form.setFieldError(field, explain(message));
    const topmost = [...document.querySelectorAll<HTMLElement>("[data-path]")].find((input) => inputs.includes(input));
    topmost?.focus();
    // Focusing it can leave it hidden behind the header or the buttons of a dialog.
    topmost?.scrollIntoView({ block: "center" });
    return messages.filter((_, index) => !inputs[index]).map(([, message]) => message);
  };

  const showError = (failure: unknown) => {
    if (!(failure instanceof ApiError)) return setError(failure);
    const byParam = Object.entries(failure.fields);
    const unplaced = showAt(
      byParam.length > 0
        ? byParam.map(([param, message]) => [fields?.[param] ?? param, message])
        : [[fieldFor?.(failure) ?? "", failure.message]],
    );
    if (unplaced.length > 0) setError(failure);
  };

  const validateAndSend = form.onSubmit(
    async (values) => {
      if (pending) return;
      setPending(true);
      setError(undefined);
      try {
        await onSubmit(values);
        onDone?.();
      } catch (failure) {
        showError(failure);
      } finally {
        setPending(false);
      }
    },
    (errors) => {
      const [unplaced] = showAt(Object.entries(errors).map(([field, message]) => [field, String(message)]));
      setError(unplaced === undefined ? undefined : new Error(unplaced));
    },
  );
  const submit = (event?: SubmitEvent<HTMLFormElement>) => {
    // The form does not hold the text of such a NumberInput, so its validation cannot see the error.
    const malformed = event?.currentTarget.querySelector<HTMLElement>("input[data-malformed]:enabled");
    if (!malformed) return validateAndSend(event);
    event?.preventDefault();
    form.validate();
    malformed.closest("details")?.setAttribute("open", "");
    malformed.focus();
    malformed.scrollIntoView({ block: "center" });
  };
  return { submit, pending, error };
}

/** The error of a form, scrolled into view when it appears. */
export function FormError({ error }: { error: unknown }) {
  const box = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (error !== undefined) box.current?.scrollIntoView({ block: "center" });
  }, [error]);
  if (error === undefined) return null;
  return (
    <div ref={box}>
      <ErrorNotice error={error} />
    </div>
  );
}
