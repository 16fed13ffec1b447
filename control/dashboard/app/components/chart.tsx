// A line, area or bar chart over time. Dragging on it chooses the time range of all pages, and so does the keyboard.
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { day, moment, time, timeWithSeconds } from "../format";
import { color, isDark } from "../theme";
import { DAY_SECONDS, dayOf } from "../usage";
import { useBrush } from "./brush";

export interface Line {
  label: string;
  /** The name of a color in the style sheet. */
  color: string;
  values: (number | null)[];
}

/** A vertical line with a label, for an event such as a change of the configuration. */
export interface Annotation {
  /** Seconds of Unix time. */
  time: number;
  label: string;
}

export interface ChartProperties {
  title: string;
  /** Seconds of Unix time, one for each value. */
  times: number[];
  stepSeconds: number;
  lines: Line[];
  /** Stacks the series as areas, the first at the bottom. */
  isStacked?: boolean;
  /** Draws a bar for each day in UTC. */
  isDaily?: boolean;
  format: (value: number) => string;
  /** The smallest maximum of the y-axis. */
  softMax: number;
  /** Newest first. */
  annotations?: Annotation[];
  height?: number;
}

const DAY_STEPS = [1, 2, 7, 14, 28, 91, 182].map((days) => days * DAY_SECONDS);
/** Seconds between the ticks of the time axis. */
const TIME_STEPS = [5, 15, 30, 60, 120, 300, 900, 1800, 3600, 10800, 21600, 43200, ...DAY_STEPS];
const KEYS = "Arrow keys move. With Shift they select a time range, and Enter applies it.";

export function Chart(properties: ChartProperties) {
  const { title, times, stepSeconds, lines, isStacked = false, isDaily = false, format, height = 168 } = properties;
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const [cursorIndex, setCursorIndex] = useState<number | null>(null);
  const data = [times, ...heights(lines, isStacked)] as uPlot.AlignedData;
  const current = useRef({ data, ...properties });
  current.current = { data, ...properties };

  useEffect(() => {
    const element = box.current!;
    const width = () => element.clientWidth;
    const options = settings(lines, isStacked, format, properties.softMax, height, setCursorIndex);
    options.hooks = { ...options.hooks, draw: [(self) => annotate(self, current.current.annotations ?? [])] };
    const chart = new uPlot(
      { ...(isDaily ? withDailyBars(options) : options), width: width(), height },
      current.current.data,
      element,
    );
    plot.current = chart;
    const observer = new ResizeObserver(() => width() && chart.setSize({ width: width(), height }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [isDark.value]);
  useEffect(() => plot.current?.setData(data), [times, lines, properties.annotations]);

  const at = Math.min(cursorIndex ?? lastWithValue(lines), times.length - 1);
  const start = times[at];
  const when = start === undefined ? "" : isDaily ? dayOf(start) : interval(start, start + stepSeconds);
  const legend = isStacked ? [...lines].reverse() : lines;
  const brush = useBrush(plot, stepSeconds, at);
  return (
    <figure class="chart">
      <figcaption>
        <b>{title}</b>
        <small class="soft">{when}</small>
        <ul class="legend">
          {legend.map((line) => (
            <li>
              <i class={`swatch ${line.color}`} />
              {line.label} <b>{value(line, at, format)}</b>
            </li>
          ))}
        </ul>
      </figcaption>
      <div
        ref={box}
        class="plot"
        style={{ height: `${height}px` }}
        role="slider"
        tabIndex={0}
        aria-label={`${title}. ${KEYS}`}
        aria-valuemin={0}
        aria-valuemax={times.length - 1}
        aria-valuenow={Math.max(at, 0)}
        aria-valuetext={[when, ...legend.map((line) => `${line.label} ${value(line, at, format)}`)].join(", ")}
        {...brush}
      />
      <small class="keys">{KEYS}</small>
    </figure>
  );
}

/** The time that the values in the legend cover. It has the day, unless that is today. */
function interval(from: number, to: number): string {
  const stamp = (unix: number, known: number) => (day(unix) === day(known) ? timeWithSeconds(unix) : moment(unix));
  return `Values for ${stamp(from, Date.now() / 1000)} – ${stamp(to, from)}`;
}

function tick(unix: number, increment: number): string {
  if (increment < 60) return timeWithSeconds(unix);
  return increment >= DAY_SECONDS || time(unix) === "00:00" ? day(unix) : time(unix);
}

function annotate(plot: uPlot, annotations: Annotation[]) {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.strokeStyle = color("ink-soft");
  ctx.fillStyle = color("ink");
  ctx.lineWidth = uPlot.pxRatio;
  ctx.setLineDash([3 * uPlot.pxRatio]);
  ctx.font = `${11 * uPlot.pxRatio}px system-ui, sans-serif`;
  ctx.textAlign = "right";
  ctx.textBaseline = "bottom";
  const [times] = plot.data;
  const end = 2 * times[times.length - 1]! - times[times.length - 2]!;
  let labelledFrom = Infinity;
  for (const { time, label } of annotations) {
    // A change in the last step lies beyond the last value, which is drawn at the start of its step.
    const x = Math.min(plot.valToPos(time, "x", true), bbox.left + bbox.width);
    if (!(x >= bbox.left) || time > end) continue;
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    // Of labels that would overlap, only the newest is drawn.
    const right = x - 3 * uPlot.pxRatio;
    const left = right - ctx.measureText(label).width;
    if (x > labelledFrom || left < bbox.left) continue;
    ctx.fillText(label, right, bbox.top);
    labelledFrom = left;
  }
  ctx.restore();
}

function value(line: Line, at: number, format: (value: number) => string): string {
  const found = line.values[at];
  return found === null || found === undefined ? "–" : format(found);
}

function lastWithValue(lines: Line[]): number {
  return Math.max(...lines.map((line) => line.values.findLastIndex((one) => one !== null)));
}

/** What is drawn for each line: its values, or when stacked, their sum with those of the lines below it. */
function heights(lines: Line[], isStacked: boolean): (number | null)[][] {
  if (!isStacked) return lines.map((line) => line.values);
  let below: number[] = lines[0]?.values.map(() => 0) ?? [];
  const stacked = lines.map((line) => (below = below.map((height, at) => height + (line.values[at] ?? 0))));
  // The highest first: the lower ones are painted over it.
  return stacked.reverse();
}

type Settings = Omit<uPlot.Options, "width" | "height">;

function withDailyBars({ scales, axes = [], series, ...others }: Settings): Settings {
  const paths = uPlot.paths.bars?.({ size: [0.7, 48] });
  // Half a day of padding on each side fits the outer bars.
  const range = ({ data: [times] }: uPlot): uPlot.Range.MinMax => [
    times[0]! - DAY_SECONDS / 2,
    times[times.length - 1]! + DAY_SECONDS / 2,
  ];
  return {
    ...others,
    // A time scale would put its ticks at local midnight.
    scales: { ...scales, x: { time: false, range } },
    axes: [{ ...axes[0], incrs: DAY_STEPS, values: (_, at) => at.map((day) => dayOf(day).slice(5)) }, ...axes.slice(1)],
    series: series.map((one, at) => (at === 0 ? one : { ...one, paths, width: 0 })),
  };
}

function settings(
  lines: Line[],
  isStacked: boolean,
  format: (value: number) => string,
  softMax: number,
  height: number,
  onPoint: (at: number | null) => void,
): Settings {
  const painted = isStacked ? [...lines].reverse() : lines;
  const axis = {
    stroke: color("ink-soft"),
    font: "11px system-ui, sans-serif",
    ticks: { show: false },
    grid: { stroke: color("line"), width: 1 },
  };
  return {
    legend: { show: false },
    // The labels of annotations are on top. On the right, half of the last tick label has to fit.
    padding: [14, 18, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, points: { show: !isStacked }, sync: { key: "service" } },
    scales: { y: { range: (_, __, highest) => [0, Math.max(highest * 1.1, softMax)] } },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: 24,
        space: 56,
        incrs: TIME_STEPS,
        values: (_, at, __, ___, increment) => at.map((unix) => tick(unix, increment)),
      },
      {
        ...axis,
        size: 62,
        space: height < 100 ? 16 : 28,
        values: (_, at) => at.map((value) => format(value).replace(".0", "")),
      },
    ],
    series: [
      {},
      ...painted.map((line) => ({
        stroke: isStacked ? undefined : color(line.color),
        width: 1.75,
        fill: isStacked ? color(`${line.color}-fill`) : undefined,
        points: { show: false },
        spanGaps: true,
      })),
    ],
    hooks: { setCursor: [(self) => onPoint(self.cursor.idx ?? null)] },
  };
}
