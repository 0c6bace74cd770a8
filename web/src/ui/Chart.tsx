import { Center, Group, SegmentedControl, Text } from "@mantine/core";
import { lazy, Suspense, useState } from "react";

import { type Query, useGet } from "@/api";
import { t } from "@/i18n";

import { formatTime, noValue } from "./format";
import { useUrlState } from "./links";
import type { PlotProps, Series } from "./Plot";
import classes from "./ui.module.css";

const Plot = lazy(() => import("./Plot"));

interface ChartProps extends Omit<PlotProps, "height" | "onHover"> {
  title: string;
  height?: number;
}

/** A line chart in its own panel. Its legend shows the values under the pointer, or else the newest ones. */
export function Chart({ title, height = 160, ...plot }: ChartProps) {
  const [hovered, setHovered] = useState<number>();
  const { x, series, format, formatX = formatTime } = plot;
  const valueOf = ({ values }: Series) => {
    const value = hovered === undefined ? values.findLast((one) => one !== null) : values[hovered];
    return typeof value === "number" ? format(value) : noValue;
  };
  const hoveredX = hovered === undefined ? undefined : x[hovered];
  return (
    <figure className={classes.panel} style={{ margin: 0, padding: "12px 0 8px" }} aria-label={title}>
      <Group justify="space-between" gap="2px 16px" px={16} mb={6}>
        <span className={classes.panelTitle}>{title}</span>
        <Group gap="2px 14px" fz="xs">
          {series.map((one, index) => (
            <Group key={one.label} gap={6}>
              <span className={classes.dot} style={{ background: `var(--series-${(index % 4) + 1})` }} />
              <Text span inherit c="dimmed">
                {one.label}
              </Text>
              {valueOf(one)}
            </Group>
          ))}
        </Group>
      </Group>
      <div style={{ position: "relative", height }}>
        {series.some(({ values }) => values.some((value) => value !== null)) ? (
          <Suspense>
            <Plot {...plot} height={height} onHover={setHovered} />
          </Suspense>
        ) : (
          <Center h="100%" fz="sm" c="dimmed">
            {t("No data yet")}
          </Center>
        )}
        {hoveredX !== undefined && (
          <Text size="xs" c="dimmed" pos="absolute" top={0} right={16} style={{ pointerEvents: "none" }}>
            {formatX(hoveredX)}
          </Text>
        )}
      </div>
    </figure>
  );
}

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
