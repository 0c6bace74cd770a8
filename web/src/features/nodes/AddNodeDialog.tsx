import { Button, Checkbox, Text } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";

import { api, useIsRoot } from "@/api";
import type { JoinKey } from "@/api/wire";
import { t } from "@/i18n";
import { CopyBlock, Dialog, DialogActions, Disclosure, ErrorNotice, formatTime, Notice, useCloseDialog } from "@/ui";

export default function AddNodeDialog() {
  const root = useIsRoot();
  const close = useCloseDialog();
  const key = useMutation({ mutationFn: () => api.post<JoinKey>("/sauh/cluster/key"), gcTime: 0 });
  const [witness, setWitness] = useState(false);
  const join = witness ? "sauh witness join" : "sauh cluster join";
  return (
    <Dialog title={t("Add node")} size="lg">
      <Text size="sm">
        {t("Install Sauh on the new machine and start its agent. It joins the cluster with a single-use key.")}
      </Text>
      <Checkbox
        label={t("Join as a witness")}
        description={t("A witness only votes and runs no guests. With one, a cluster of two nodes can have HA.")}
        checked={witness}
        onChange={({ currentTarget }) => setWitness(currentTarget.checked)}
      />
      {!root && (
        <>
          <Notice>{t("Only root@pam can create a join key in the browser.")}</Notice>
          <Text size="sm">{t("Create the key as root on any node of this cluster:")}</Text>
          <CopyBlock value="sauh cluster key" />
          <Text size="sm">{t("Then run this as root on the new node, and enter the key:")}</Text>
          <CopyBlock value={join} />
        </>
      )}
      {key.error && <ErrorNotice error={key.error} />}
      {key.data && (
        <>
          <Text size="sm">
            {witness
              ? t(
                  "Open the new node's web UI, select Join cluster and, under Advanced, Join as a witness. Paste this key:",
                )
              : t("Open the new node's web UI, select Join cluster, and paste this key:")}
          </Text>
          <CopyBlock value={key.data.key} label={t("Copy join key")} />
          <Disclosure label={t("Use the command line instead")}>
            <Text size="sm">{t("Run this as root on the new node:")}</Text>
            {/* The shell's own echo keeps the key out of the process list. */}
            <CopyBlock value={`echo '${key.data.key}' | ${join} -`} />
          </Disclosure>
          <Notice tone="warn">
            {t("Keep the key secret: it gives one machine full access to the cluster. It works once, until {{time}}.", {
              time: formatTime(key.data.expires),
            })}
          </Notice>
        </>
      )}
      <DialogActions>
        <Button variant="default" onClick={close}>
          {t("Done")}
        </Button>
        {root && (
          <Button data-autofocus loading={key.isPending} onClick={() => key.mutate()}>
            {key.data ? t("Create another key") : t("Create join key")}
          </Button>
        )}
      </DialogActions>
    </Dialog>
  );
}
