import { Button, Group } from "@mantine/core";

import { api, useGet } from "@/api";
import type { NetworkChanges } from "@/api/wire";
import { t } from "@/i18n";
import { confirm, DataTable, followTask, Notice, Panel, sentence } from "@/ui";

import { base } from "./data";

const confirmApply = () =>
  confirm({
    title: t("Apply the pending changes?"),
    message: t("All listed changes take effect on every node, including those of other administrators."),
    submitLabel: t("Apply"),
    onConfirm: () => followTask(t("Apply guest networks"), api.put(base)),
  });

const confirmRevert = () =>
  confirm({
    title: t("Discard the pending changes?"),
    message: t("All listed changes are lost, including those of other administrators."),
    submitLabel: t("Discard"),
    danger: true,
    onConfirm: () => api.post(`${base}/rollback`),
  });

const confirmUnlock = () =>
  confirm({
    title: t("Unlock the configuration?"),
    message: t("Do this only if the client that holds the lock has failed."),
    submitLabel: t("Unlock"),
    danger: true,
    onConfirm: () => api.delete(`${base}/lock`, { force: true }),
  });

/** Changes that were made through the SDN API or in the files. It shows nothing while there are none. */
export function PendingChanges({ mayApply }: { mayApply: boolean }) {
  const { data } = useGet<NetworkChanges>("/sauh/sdn/changes");
  const changes = data?.changes ?? [];
  const problems = data?.problems ?? [];
  const locked = data?.locked;
  const states: Record<string, string> = { new: t("New"), changed: t("Changed"), deleted: t("Deleted") };
  const unlock = mayApply && (
    <Button variant="default" onClick={confirmUnlock}>
      {t("Unlock")}
    </Button>
  );
  const buttons = mayApply && !locked && (
    <Group gap="xs">
      <Button variant="default" onClick={confirmRevert}>
        {t("Discard")}
      </Button>
      <Button variant="default" disabled={problems.length > 0} onClick={confirmApply}>
        {t("Apply")}
      </Button>
    </Group>
  );
  return (
    <>
      {locked && <Notice action={unlock}>{t("An API client has locked the configuration of guest networks.")}</Notice>}
      {problems.map((problem) => (
        <Notice key={problem} tone="warn" title={t("The pending changes cannot be applied")}>
          {sentence(problem)}
        </Notice>
      ))}
      {changes.length + problems.length > 0 && (
        <Panel title={t("Pending changes")} actions={buttons} flush>
          <DataTable
            label={t("Pending changes")}
            rows={changes}
            rowKey={({ kind, id }) => `${kind} ${id}`}
            empty={null}
            columns={[
              { title: t("Name"), render: ({ kind, id }) => `${kind} ${id}` },
              { title: t("Status"), render: ({ state }) => states[state] },
              { title: t("Settings"), render: ({ settings }) => settings?.join(" "), wide: true },
            ]}
          />
        </Panel>
      )}
    </>
  );
}
