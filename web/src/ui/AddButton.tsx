import { Button } from "@mantine/core";
import { IconPlus } from "@tabler/icons-react";
import type { ReactNode } from "react";

import { openDialog } from "./dialogs";

/** The button above a list that opens the dialog for a new entry. */
export function AddButton({ label, dialog, secondary }: { label: string; dialog: ReactNode; secondary?: boolean }) {
  return (
    <Button
      variant={secondary ? "default" : "filled"}
      leftSection={<IconPlus size={15} aria-hidden />}
      onClick={() => openDialog(dialog)}
    >
      {label}
    </Button>
  );
}
