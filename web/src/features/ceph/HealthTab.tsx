import { Group, SimpleGrid, Stack, Text } from "@mantine/core";

import { type Query, useCan, useGet } from "@/api";
import { plural, t } from "@/i18n";
import {
  DataTable,
  Empty,
  formatNumber,
  formatPercent,
  formatRate,
  formatUsage,
  Loading,
  Meter,
  Panel,
  Properties,
  Stat,
  Status,
} from "@/ui";

import { FlagsPanel } from "./Flags";
import { explainCheck, healthLabel, pgState } from "./healthText";
import type { CephStatus, Health } from "./reports";
import { expensive } from "./state";

export function HealthBadge({ health }: { health: string }) {
  const { tone, label } = healthLabel(health);
  return <Status tone={tone}>{label}</Status>;
}

export function HealthTab({ status }: { status: Query<CephStatus> }) {
  // The page reports that Ceph is unreachable, and stale figures would show it as healthy.
  if (status.errorUpdatedAt > status.dataUpdatedAt) return null;
  if (!status.data) return <Loading />;
  const { health, pgmap } = status.data;
  return (
    <>
      <Figures status={status.data} />
      {Object.keys(health.checks ?? {}).length > 0 && <Checks health={health} />}
      <SimpleGrid cols={{ base: 1, md: 2 }}>
        <PlacementGroups pgmap={pgmap} />
        <Panel title={t("I/O")}>
          <Properties
            rows={[
              [t("Read"), rate(pgmap.read_bytes_sec, pgmap.read_op_per_sec)],
              [t("Write"), rate(pgmap.write_bytes_sec, pgmap.write_op_per_sec)],
              [t("Recovery"), formatRate(pgmap.recovering_bytes_per_sec ?? 0)],
            ]}
          />
        </Panel>
      </SimpleGrid>
      <FlagsPanel />
    </>
  );
}

function rate(bytes = 0, operations = 0): string {
  return `${formatRate(bytes)} · ${formatNumber(operations)} IOPS`;
}

function Figures({ status: { health, quorum_names, monmap, mgrmap, osdmap, pgmap } }: { status: CephStatus }) {
  const { tone, label } = healthLabel(health.status);
  const problems = Object.keys(health.checks ?? {}).length;
  const used = pgmap.bytes_used / pgmap.bytes_total;
  return (
    <SimpleGrid cols={{ base: 2, md: 4 }}>
      <Stat label={t("Status")} value={label} tone={tone}>
        {problems === 0 ? t("All checks pass") : plural(problems, "{{count}} failed check", "{{count}} failed checks")}
      </Stat>
      <Stat label={t("Raw capacity")} value={formatPercent(used)}>
        <Stack gap={6}>
          {formatUsage(pgmap.bytes_used, pgmap.bytes_total)}
          <Meter value={used} label={t("Raw capacity")} />
        </Stack>
      </Stat>
      <Stat
        label={t("OSDs up")}
        value={t("{{used}} of {{total}}", { used: osdmap.num_up_osds, total: osdmap.num_osds })}
        tone={osdmap.num_up_osds < osdmap.num_osds ? "warn" : undefined}
      >
        {t("{{in}} in, {{out}} out", { in: osdmap.num_in_osds, out: osdmap.num_osds - osdmap.num_in_osds })}
      </Stat>
      <Stat
        label={t("Monitors in quorum")}
        value={t("{{used}} of {{total}}", { used: quorum_names.length, total: monmap.num_mons })}
        tone={quorum_names.length < monmap.num_mons ? "warn" : undefined}
      >
        {mgrmap.available ? t("A manager is active") : t("No manager is active")}
      </Stat>
    </SimpleGrid>
  );
}

/** A check can list every placement group. */
const shownDetails = 5;

function Checks({ health }: { health: Health }) {
  const enabled = useCan()("/", "Sys.Audit");
  const details = useGet<Health>("/sauh/ceph/health", undefined, { ...expensive, poll: 10_000, enabled }).data?.checks;
  return (
    <Panel title={t("Failed checks")}>
      <Stack>
        {Object.entries(health.checks ?? {}).map(([code, { severity, summary }]) => {
          const lines = details?.[code]?.detail?.map(({ message }) => message) ?? [];
          return (
            <Stack key={code} gap={4} style={{ overflowWrap: "anywhere" }}>
              <Group gap={8}>
                <HealthBadge health={severity} />
                <Text size="sm" fw={600}>
                  {summary.message}
                </Text>
                <Text size="xs" c="dimmed" ff="monospace">
                  {code}
                </Text>
              </Group>
              {explainCheck(code) && <Text size="sm">{explainCheck(code)}</Text>}
              <Text size="xs" c="dimmed" style={{ whiteSpace: "pre-line" }}>
                {lines.slice(0, shownDetails).join("\n")}
                {lines.length > shownDetails && `\n${t("and {{count}} more", { count: lines.length - shownDetails })}`}
              </Text>
            </Stack>
          );
        })}
      </Stack>
    </Panel>
  );
}

function PlacementGroups({ pgmap }: { pgmap: CephStatus["pgmap"] }) {
  return (
    <Panel title={t("Placement groups")} flush>
      <DataTable
        label={t("Placement groups")}
        rows={pgmap.pgs_by_state ?? []}
        rowKey={(row) => row.state_name}
        columns={[
          {
            title: t("State"),
            render: ({ state_name }) => <Status tone={pgState(state_name).tone}>{pgState(state_name).label}</Status>,
          },
          { title: t("Details"), render: ({ state_name }) => state_name.replaceAll("+", ", "), wide: true },
          { title: t("Count"), render: ({ count }) => formatNumber(count), align: "right" },
          { title: t("Share"), render: ({ count }) => formatPercent(count / pgmap.num_pgs), align: "right" },
        ]}
        empty={<Empty title={t("No placement groups")}>{t("They are created with the first pool.")}</Empty>}
      />
    </Panel>
  );
}
