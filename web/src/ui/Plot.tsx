import "uplot/dist/uPlot.min.css";

import { useComputedColorScheme } from "@mantine/core";
import { useEffect, useEffectEvent, useRef } from "react";
import uPlot from "uplot";

import { language } from "@/i18n";

export interface Series {
  label: string;
  /** One value for each x; null is a gap. */
  values: (number | null)[];
}

export interface PlotProps {
  /** Unix seconds, unless formatX is set. */
  x: number[];
  series: Series[];
  format: (value: number) => string;
  /** Makes the x axis a plain number axis with whole steps. */
  formatX?: (value: number) => string;
  /** Puts the ticks on powers of two, for bytes. */
  binary?: boolean;
  /** The y axis reaches at least this value. */
  minRange?: number;
  height: number;
  onHover: (index: number | undefined) => void;
}

const powersOfTwo = Array.from({ length: 52 }, (_, power) => 2 ** power);
const wholeSteps = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 10_000];

function timeLabels(ticks: number[], step: number): string[] {
  const format: Intl.DateTimeFormatOptions =
    step >= 86400
      ? { month: "short", day: "numeric" }
      : { timeStyle: step < 60 ? "medium" : "short", hourCycle: "h23" };
  return ticks.map((tick) => new Date(tick * 1000).toLocaleString(language(), format));
}

/** A few values get a point each, since a single one would draw no line. */
function isSparse(plot: uPlot, series: number): boolean {
  return Array.from(plot.data[series] ?? []).filter((value) => value !== null).length <= 12;
}

function options(props: PlotProps, width: number, onHover: PlotProps["onHover"]): uPlot.Options {
  const { series, format, formatX, binary, minRange = 0, height } = props;
  const style = getComputedStyle(document.documentElement);
  const color = (name: string) => style.getPropertyValue(name).trim();
  const axis = { stroke: color("--text-dim"), font: "11px Inter, sans-serif", ticks: { show: false } };
  return {
    width,
    height,
    padding: [8, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: {
      x: { time: !formatX },
      y: { range: (_plot, _min, max) => [0, Math.max((max ?? 0) * 1.1, minRange) || 1] },
    },
    axes: [
      {
        ...axis,
        size: 26,
        space: 70,
        grid: { show: false },
        ...(formatX && { incrs: wholeSteps }),
        values: (_plot, ticks, _axis, _space, step) => (formatX ? ticks.map(formatX) : timeLabels(ticks, step)),
      },
      {
        ...axis,
        size: 72,
        grid: { stroke: color("--border"), width: 1 },
        ...(binary && { incrs: powersOfTwo }),
        values: (_plot, ticks) => ticks.map(format),
      },
    ],
    series: [
      {},
      ...series.map(({ label }, index) => {
        const stroke = color(`--series-${(index % 4) + 1}`);
        return { label, stroke, fill: `${stroke}1c`, width: 1.5, points: { size: 5, fill: stroke, show: isSparse } };
      }),
    ],
    hooks: { setCursor: [(plot) => onHover(plot.cursor.idx ?? undefined)] },
  };
}

export default function Plot(props: PlotProps) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const { x, series, height } = props;
  const scheme = useComputedColorScheme();
  // The plot is created again only when its colors or series change; new values are set on the existing one.
  const styleKey = [scheme, ...series.map(({ label }) => label)].join("\n");

  const create = useEffectEvent((element: HTMLElement) => {
    const data: uPlot.AlignedData = [x, ...series.map(({ values }) => values)];
    return new uPlot(options(props, element.clientWidth, props.onHover), data, element);
  });

  useEffect(() => {
    const element = box.current;
    if (!element || !styleKey) return;
    // The theme's variables change after this effect.
    const frame = requestAnimationFrame(() => (plot.current = create(element)));
    const resize = new ResizeObserver(() => plot.current?.setSize({ width: element.clientWidth, height }));
    resize.observe(element);
    return () => {
      cancelAnimationFrame(frame);
      resize.disconnect();
      plot.current?.destroy();
      plot.current = undefined;
    };
  }, [styleKey, height]);

  useEffect(() => plot.current?.setData([x, ...series.map(({ values }) => values)]), [x, series]);

  return <div ref={box} style={{ height, overflow: "hidden", contain: "inline-size" }} />;
}
