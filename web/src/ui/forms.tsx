import { Button, Stack, TextInput } from "@mantine/core";
import type { UseFormReturnType } from "@mantine/form";
import { useEffect, useRef, useState } from "react";

import type { Params } from "@/api";
import { t } from "@/i18n";

import { Dialog, DialogActions, type DialogProps, useCloseDialog } from "./dialogs";
import { notifyError } from "./notify";
import { FormError, type SubmitOptions, useSubmit } from "./submit";

interface FormDialogProps<V> extends DialogProps, SubmitOptions<V> {
  /** A verb: "Create", "Save". */
  submitLabel: string;
  danger?: boolean;
  disabled?: boolean;
  /** A name that the user must type before submitting. Use it when data is destroyed. */
  typeName?: string;
  /** Keeps the dialog open after a successful request, for example to show a result. */
  stayOpen?: boolean;
}

/** Returns a function that reports, after an await, whether the component is still mounted. */
export function useIsMounted(): () => boolean {
  const mounted = useRef(true);
  useEffect(() => {
    mounted.current = true;
    return () => void (mounted.current = false);
  }, []);
  return () => mounted.current;
}

/** A dialog with a form. It closes when onSubmit resolves. */
export function FormDialog<V>(props: FormDialogProps<V>) {
  const close = useCloseDialog();
  const { title, typeName } = props;
  const [typed, setTyped] = useState("");
  const isOpen = useIsMounted();
  const onSubmit = async (values: V) => {
    try {
      await props.onSubmit(values);
      setTyped("");
    } catch (failure) {
      if (isOpen()) throw failure;
      // Closing the dialog does not stop its task, so the user must still learn of a failure.
      if (!(failure instanceof DOMException && failure.name === "AbortError")) notifyError(title, failure);
    }
  };
  const { submit, pending, error } = useSubmit({ ...props, onSubmit }, props.stayOpen ? undefined : close);
  const [edited, setEdited] = useState(false);
  return (
    <Dialog title={title} size={props.size} edited={edited && !props.danger}>
      <form onSubmit={submit} onInput={() => setEdited(true)} noValidate>
        <Stack>
          {props.children}
          {typeName !== undefined && (
            <TextInput
              data-autofocus
              label={t("Type {{name}} to confirm", { name: typeName })}
              autoComplete="off"
              value={typed}
              onChange={(event) => setTyped(event.currentTarget.value)}
            />
          )}
          <FormError error={error} />
          <DialogActions>
            <Button variant="default" onClick={close}>
              {t("Cancel")}
            </Button>
            <Button
              type="submit"
              color={props.danger ? "red" : undefined}
              loading={pending}
              disabled={props.disabled || (typeName !== undefined && typed.trim() !== typeName)}
            >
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
