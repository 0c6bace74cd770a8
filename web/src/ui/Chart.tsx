import { Center, Group, Text } from "@mantine/core";
import { lazy, Suspense, useState } from "react";

import { t } from "@/i18n";

import { formatTime, noValue } from "./format";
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
