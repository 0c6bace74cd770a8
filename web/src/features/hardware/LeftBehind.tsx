import { Button, Group, List, Text } from "@mantine/core";
import { useState } from "react";

import { api, guestPath, useGet } from "@/api";
import type { Reattachment } from "@/api/wire";
import { t } from "@/i18n";
import { confirm, Notice, notify, notifyError } from "@/ui";

import type { Context } from "./devices";

/** Lists what a guest's recoveries have left behind. It renders nothing if the list is empty. */
export function LeftBehind({ guest, may }: Context) {
  const url = `/sauh${guestPath(guest)}/reattach`;
  const lines = useGet<Reattachment[]>(url, undefined, { poll: 15_000 }).data ?? [];
  const [busy, setBusy] = useState(false);
  if (lines.length === 0) return null;

  const reattach = async () => {
    setBusy(true);
    try {
      for (const { volume, as } of await api.post<Reattachment[]>(url)) {
        if (as) notify(t("Attached {{volume}} as {{key}}", { volume, key: as }));
      }
    } catch (error) {
      notifyError(t("Reattach"), error);
    }
    setBusy(false);
  };
  const discard = () =>
    confirm({
      title: t("Stop reporting what was left behind?"),
      message: t("No volume is deleted. You can delete them on the Content tab of their storage."),
      submitLabel: t("Discard"),
      onConfirm: () => api.post(url, { discard: true }),
    });
  const buttons = (may("Disk") || may("CDROM")) && (
    <Group gap="xs">
      <Button variant="default" loading={busy} disabled={lines.every((line) => line.blocked)} onClick={reattach}>
        {t("Reattach")}
      </Button>
      <Button variant="default" onClick={discard}>
        {t("Discard")}
      </Button>
    </Group>
  );
  return (
    <Notice tone="warn" title={t("A recovery left these behind")} action={buttons}>
      <List size="sm" style={{ overflowWrap: "anywhere" }}>
        {lines.map(({ node, key, volume, blocked, note }) => (
          <List.Item key={`${node} ${key}`}>
            {t("{{key}} ({{volume}}) from {{node}}", { key, volume, node })}
            {(blocked ?? note) && (
              <Text size="xs" c="dimmed">
                {blocked ?? note}
              </Text>
            )}
          </List.Item>
        ))}
      </List>
    </Notice>
  );
}
