import { Button, Text } from "@mantine/core";
import { Fragment } from "react";

import { t } from "@/i18n";
import { CopyBlock, Dialog, DialogActions, Notice, useCloseDialog } from "@/ui";

/** Shows secrets that the cluster does not store. */
export function SecretDialog({ title, values }: { title: string; values: [label: string, value: string][] }) {
  const close = useCloseDialog();
  return (
    <Dialog title={title} size="lg">
      <Notice tone="warn">{t("Copy this now and keep it in a safe place. It cannot be shown again.")}</Notice>
      {values.map(([label, value]) => (
        <Fragment key={label}>
          <Text size="sm" fw={500} mb={-10}>
            {label}
          </Text>
          <CopyBlock value={value} label={`${t("Copy")}: ${label}`} />
        </Fragment>
      ))}
      <DialogActions>
        <Button onClick={close}>{t("Close")}</Button>
      </DialogActions>
    </Dialog>
  );
}
