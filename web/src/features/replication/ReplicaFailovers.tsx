import { Text } from "@mantine/core";

import { path, useCan, useGet } from "@/api";
import type { Failover } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, formatBytes, formatDuration, formatTime, GuestLink, Panel, TextLink } from "@/ui";

const isLossless = ({ synchronous, lost }: Failover) => Boolean(synchronous) && lost === 0;

function KeptDisks({ failover }: { failover: Failover }) {
  const { settled, synchronous, volumes, from } = failover;
  if (isLossless(failover))
    return (
      <Text size="sm" c="dimmed">
        {t("They become the replica on {{node}}", { node: from })}
      </Text>
    );
  // A failover of a synchronous job does not rename the original disks.
  const kept = synchronous ? (volumes ?? []).map((volume) => ({ volume, bytes: -1 })) : (failover.kept ?? []);
  if (!settled && !synchronous)
    return (
      <Text size="sm" c="dimmed">
        {t("Waiting for {{node}} to return", { node: from })}
      </Text>
    );
  return kept.map(({ volume, bytes }) => (
    <div key={volume} style={{ overflowWrap: "anywhere" }}>
      <TextLink to={path`/storage/${volume.split(":")[0] ?? ""}/disks?node=${from}`}>{volume}</TextLink>
      {bytes >= 0 && ` (${formatBytes(bytes)})`}
    </div>
  ));
}

/** Past failovers whose original disks still exist. It renders nothing if there are none. */
export default function ReplicaFailovers({ vmid }: { vmid?: number }) {
  const enabled = useCan()("/", "Sys.Audit");
  const all = useGet<Failover[]>("/sauh/failovers", undefined, { enabled }).data ?? [];
  const rows = all.filter(({ guest }) => !vmid || guest === vmid);
  if (rows.length === 0) return null;
  return (
    <Panel
      title={t("Failovers to replicas")}
      description={
        rows.every(isLossless)
          ? undefined
          : t("The failed node keeps the original disks. Recover any data that you need, then delete them.")
      }
      flush
    >
      <DataTable
        label={t("Failovers to replicas")}
        rows={rows}
        rowKey={({ guest, from }) => `${guest} ${from}`}
        empty={null}
        columns={[
          { title: t("Guest"), render: ({ guest }) => <GuestLink vmid={guest} tab="replication" /> },
          { title: t("Nodes"), wide: true, render: ({ from, to }) => `${from} → ${to}` },
          { title: t("Time"), wide: true, render: ({ at }) => formatTime(at) },
          { title: t("Replica from"), wide: true, render: ({ sync }) => formatTime(sync) },
          { title: t("Lost at most"), render: (row) => (isLossless(row) ? t("None") : formatDuration(row.lost)) },
          { title: t("Original disks"), render: (failover) => <KeptDisks failover={failover} /> },
        ]}
      />
    </Panel>
  );
}
