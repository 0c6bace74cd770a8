import { List, Text } from "@mantine/core";

import { type Guest, path, useGet } from "@/api";
import type { GuestReference } from "@/api/wire";
import { t } from "@/i18n";

/** The types of settings that are removed with a guest even without purge. */
const alwaysRemoved = ["pool", "permissions", "forward"];

function describe({ type, id = "", sole }: GuestReference): string {
  const texts: Record<string, string> = {
    pool: t("Its membership in pool {{id}}", { id }),
    permissions: t("Its permissions"),
    forward: t("The port forward {{id}}", { id }),
    "backup-job": sole
      ? t("Backup job {{id}}, which has no other guest", { id })
      : t("Its membership in backup job {{id}}", { id }),
    "backup-exclusion": t("Its exclusion from backup job {{id}}", { id }),
    replication: t("Replication job {{id}}", { id }),
    ha: t("Its HA resource"),
    "ha-rule": sole
      ? t("HA rule {{id}}, which has no effect without it", { id })
      : t("Its membership in HA rule {{id}}", { id }),
    "ha-dependents": t("The dependency of other HA resources on it"),
  };
  return texts[type] ?? `${type} ${id}`;
}

/** Lists the settings that are removed with a guest. */
export function DestroyReferences({ guest, purge }: { guest: Guest; purge: boolean }) {
  const query = useGet<GuestReference[]>(path`/sauh/guests/${guest.vmid}/references`, undefined, { poll: false });
  const removed = (query.data ?? []).filter(({ type }) => purge || alwaysRemoved.includes(type)).map(describe);
  if (query.error) removed.push(t("Any other settings that refer to it, which cannot be listed"));
  if (removed.length === 0) return null;
  return (
    <div>
      <Text size="sm">{t("It also removes:")}</Text>
      <List size="sm" style={{ overflowWrap: "anywhere" }}>
        {removed.map((text) => (
          <List.Item key={text}>{text}</List.Item>
        ))}
      </List>
    </div>
  );
}
