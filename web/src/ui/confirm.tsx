import { Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import type { ReactNode } from "react";

import { openDialog } from "./dialogs";
import { FormDialog } from "./forms";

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
  const form = useForm({ initialValues: {} });
  return (
    <FormDialog {...{ title, submitLabel, danger, typeName, form }} onSubmit={onConfirm}>
      <Text size="sm" component="div" style={{ overflowWrap: "anywhere" }}>
        {message}
      </Text>
    </FormDialog>
  );
}

/** Asks before an action. The dialog stays open and shows the error if onConfirm rejects. */
export function confirm(confirmation: Confirmation): void {
  openDialog(<ConfirmDialog {...confirmation} />);
}
