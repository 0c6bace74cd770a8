import { SimpleGrid } from "@mantine/core";

import type { Task } from "@/api";
import { t } from "@/i18n";
import { Chart, type Column, DataTable, Disclosure, formatBytes, formatDuration, formatRate, Panel } from "@/ui";

import { chartPoints, type Round, throughput } from "./rounds";

function RoundTable({ rounds }: { rounds: Round[] }) {
  const columns: Column<Round>[] = [
    { title: t("Round"), render: ({ round, last_round }) => (last_round ? `${round}–${last_round}` : round) },
    { title: t("Sent"), align: "right", render: ({ bytes }) => formatBytes(bytes) },
    { title: t("Remaining"), align: "right", render: ({ remaining_bytes = 0 }) => formatBytes(remaining_bytes) },
    { title: t("Throughput"), align: "right", wide: true, render: (round) => formatRate(throughput(round)) },
    { title: t("Dirty rate"), align: "right", wide: true, render: (round) => formatRate(round.dirty_bytes_per_sec) },
    { title: t("Duration"), align: "right", render: ({ ms }) => formatDuration(ms / 1000) },
  ];
  return (
    <Disclosure label={t("Rounds as a table")}>
      <Panel flush>
        <DataTable label={t("Rounds")} rows={rounds} rowKey={({ round }) => round} columns={columns} empty={null} />
      </Panel>
    </Disclosure>
  );
}

/** The pre-copy rounds. The copy converges while the throughput stays above the dirty rate. */
export function RoundCharts({ task }: { task: Task }) {
  const points = chartPoints(task);
  const shared = {
    x: points.map(({ round }) => round),
    formatX: String,
    binary: true,
    height: 170,
  };
  return (
    <>
      <SimpleGrid cols={{ base: 1, sm: 2 }}>
        <Chart
          {...shared}
          title={t("Memory by round")}
          format={formatBytes}
          series={[{ label: t("Remaining"), values: points.map(({ remaining }) => remaining) }]}
        />
        <Chart
          {...shared}
          title={t("Rates by round")}
          format={formatRate}
          series={[
            { label: t("Throughput"), values: points.map((point) => point.throughput) },
            { label: t("Dirty rate"), values: points.map(({ dirtyRate }) => dirtyRate) },
          ]}
        />
      </SimpleGrid>
      {task.rounds && <RoundTable rounds={task.rounds} />}
    </>
  );
}
