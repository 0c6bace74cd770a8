import { Group, SegmentedControl, SimpleGrid, Text } from "@mantine/core";
import type { ReactNode } from "react";

import { type Query, useGet } from "@/api";
import { t } from "@/i18n";

import { Chart } from "./Chart";
import { formatRate } from "./format";
import { useUrlState } from "./links";
import type { PlotProps } from "./Plot";
import { Loaded } from "./states";

/** One row of an rrddata response. */
export type Sample = { time: number } & Record<string, number | undefined>;

/** Reads the rrddata below basePath for the range that TimeRange has selected. */
export function useHistory(basePath: string): Query<Sample[]> {
  const [timeframe] = useUrlState("range", "hour");
  return useGet(`${basePath}/rrddata`, { timeframe, cf: "AVERAGE" }, { poll: 15_000, live: false });
}

/** Turns samples into the x and series of a Chart. fields maps the name of each field to its label. */
export function fromSamples(samples: Sample[], fields: Record<string, string>): Pick<PlotProps, "x" | "series"> {
  return {
    x: samples.map(({ time }) => time),
    series: Object.entries(fields).map(([field, label]) => ({
      label,
      values: samples.map((sample) => sample[field] ?? null),
    })),
  };
}

export function TimeRange() {
  const [range, setRange] = useUrlState("range", "hour");
  const data = [
    { value: "hour", label: t("Hour") },
    { value: "day", label: t("Day") },
    { value: "week", label: t("Week") },
    { value: "month", label: t("Month") },
    { value: "year", label: t("Year") },
  ];
  return <SegmentedControl size="xs" aria-label={t("Time range")} data={data} value={range} onChange={setRange} />;
}

/** The charts of a guest or a node: those that children renders, then the network traffic. */
export function UsageCharts({ basePath, children }: { basePath: string; children: (samples: Sample[]) => ReactNode }) {
  const history = useHistory(basePath);
  return (
    <>
      <Group justify="space-between">
        <Text component="h2" fw={600}>
          {t("Usage")}
        </Text>
        <TimeRange />
      </Group>
      <Loaded query={history}>
        {(samples) => (
          <SimpleGrid cols={{ base: 1, sm: 2 }}>
            {children(samples)}
            <Chart
              title={t("Network")}
              format={formatRate}
              binary
              minRange={1024}
              {...fromSamples(samples, { netin: t("In"), netout: t("Out") })}
            />
          </SimpleGrid>
        )}
      </Loaded>
    </>
  );
}
