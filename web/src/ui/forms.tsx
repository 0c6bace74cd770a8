import { Button, Stack, Text, TextInput } from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";
import { type ReactNode, useEffect, useRef, useState } from "react";

import { ApiError, type Params } from "@/api";
import { t } from "@/i18n";

import { Dialog, DialogActions, type DialogProps, openDialog, useCloseDialog } from "./dialogs";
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

/** Submits a form. An error goes to its field if that field is visible, and is returned otherwise. */
export function useSubmit<V>({ form, onSubmit, fields, fieldFor }: SubmitOptions<V>, onDone?: () => void) {
  const [pending, setPending] = useState(false);
  const [error, setError] = useState<unknown>();

  const showAt = (field: string | undefined, message: string) => {
    const inputs =
      field === undefined ? [] : document.querySelectorAll<HTMLElement>(`[data-path="${CSS.escape(field)}"]`);
    const input = [...inputs].findLast((element) => element.checkVisibility());
    if (field === undefined || !input) return false;
    form.setFieldError(field, explain(message));
    input.focus();
    return true;
  };

  const showError = (failure: unknown) => {
    if (!(failure instanceof ApiError)) return setError(failure);
    const byParam = Object.entries(failure.fields);
    const shown =
      byParam.length > 0
        ? byParam.map(([param, message]) => showAt(fields?.[param] ?? param, message)).every(Boolean)
        : showAt(fieldFor?.(failure), failure.message);
    if (!shown) setError(failure);
  };

  const submit = form.onSubmit(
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
      const [field, message] = Object.entries(errors)[0] ?? [];
      if (typeof message === "string" && !showAt(field, message)) setError(new Error(message));
    },
  );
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

interface FormDialogProps<V> extends DialogProps, SubmitOptions<V> {
  /** A verb: "Create", "Save". */
  submitLabel: string;
  danger?: boolean;
  disabled?: boolean;
  /** Keeps the dialog open after a successful request, for example to show a result. */
  stayOpen?: boolean;
}

/** A dialog with a form. It closes when onSubmit resolves. */
export function FormDialog<V>(props: FormDialogProps<V>) {
  const close = useCloseDialog();
  const { submit, pending, error } = useSubmit(props, props.stayOpen ? undefined : close);
  const [edited, setEdited] = useState(false);
  return (
    <Dialog title={props.title} size={props.size} edited={edited && !props.danger}>
      <form onSubmit={submit} onInput={() => setEdited(true)} noValidate>
        <Stack>
          {props.children}
          <FormError error={error} />
          <DialogActions>
            <Button variant="default" onClick={close}>
              {t("Cancel")}
            </Button>
            <Button type="submit" color={props.danger ? "red" : undefined} loading={pending} disabled={props.disabled}>
              {props.submitLabel}
            </Button>
          </DialogActions>
        </Stack>
      </form>
    </Dialog>
  );
}

/** Keeps the parameters whose fields the user has changed, so that saving does not undo someone else's change. */
export function changedOnly<V>(form: UseFormReturnType<V>, params: Params): Params {
  return Object.fromEntries(Object.entries(params).filter(([field]) => form.isDirty(field)));
}

/** A validator for useForm. */
export function required(value: unknown): string | null {
  const empty = Array.isArray(value) ? value.length === 0 : String(value ?? "").trim() === "";
  return empty ? t("This field is required.") : null;
}

export interface Confirmation {
  /** Names the object: "Delete snapshot before-upgrade?". */
  title: string;
  /** What will happen, and what is lost. */
  message: ReactNode;
  submitLabel: string;
  danger?: boolean;
  /** A name that the user must type. Use it when data is destroyed. */
  typeName?: string;
  onConfirm: () => Promise<unknown>;
}

function ConfirmDialog({ title, message, submitLabel, danger, typeName, onConfirm }: Confirmation) {
  const form = useForm({ initialValues: { typed: "" } });
  return (
    <FormDialog
      {...{ title, submitLabel, danger, form }}
      disabled={typeName !== undefined && form.values.typed.trim() !== typeName}
      onSubmit={onConfirm}
    >
      <Text size="sm" component="div" style={{ overflowWrap: "anywhere" }}>
        {message}
      </Text>
      {typeName !== undefined && (
        <TextInput
          label={t("Type {{name}} to confirm", { name: typeName })}
          autoComplete="off"
          {...form.getInputProps("typed")}
        />
      )}
    </FormDialog>
  );
}

/** Asks before an action. The dialog stays open and shows the error if onConfirm rejects. */
export function confirm(confirmation: Confirmation): void {
  openDialog(<ConfirmDialog {...confirmation} />);
}
