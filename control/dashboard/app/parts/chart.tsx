// A line, area or bar chart over time.
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { time } from "../format";
import { color, isDark } from "../theme";
import { DAY_SECONDS, dayOf } from "../usage";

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

interface Properties {
  title: string;
  /** Seconds of Unix time, one for each value. */
  times: number[];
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
}

const HEIGHT = 168;
/** Seconds between the ticks of the time axis. */
const TIME_STEPS = [60, 300, 900, 3600, 10800];
const DAY_STEPS = [1, 2, 7, 14, 28, 91, 182].map((days) => days * DAY_SECONDS);

export function Chart(properties: Properties) {
  const { title, times, lines, isStacked = false, isDaily = false, format, softMax, annotations } = properties;
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const [cursorIndex, setCursorIndex] = useState<number | null>(null);
  const data = [times, ...heights(lines, isStacked)] as uPlot.AlignedData;
  const current = useRef(data);
  current.current = data;
  const currentAnnotations = useRef(annotations);
  currentAnnotations.current = annotations;

  useEffect(() => {
    const element = box.current!;
    const width = () => element.clientWidth;
    const options = settings(lines, isStacked, format, softMax, setCursorIndex);
    options.hooks = { ...options.hooks, draw: [(self) => annotate(self, currentAnnotations.current ?? [])] };
    const chart = new uPlot(
      { ...(isDaily ? withDailyBars(options) : options), width: width(), height: HEIGHT },
      current.current,
      element,
    );
    plot.current = chart;
    const observer = new ResizeObserver(() => width() && chart.setSize({ width: width(), height: HEIGHT }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [isDark.value]);
  useEffect(() => plot.current?.setData(data), [times, lines, annotations]);

  const at = cursorIndex ?? lastWithValue(lines);
  return (
    <figure class="chart">
      <figcaption>
        <h3>{title}</h3>
        <ul class="legend">
          {(isStacked ? [...lines].reverse() : lines).map((line) => (
            <li>
              <i class={`swatch ${line.color}`} />
              {line.label} <b>{value(line, at, format)}</b>
            </li>
          ))}
          {cursorIndex !== null && times[cursorIndex] !== undefined && (
            <li class="at">{(isDaily ? dayOf : time)(times[cursorIndex]!)}</li>
          )}
        </ul>
      </figcaption>
      <div ref={box} class="plot" aria-hidden="true" />
    </figure>
  );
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
  ctx.textBaseline = "top";
  let labelledFrom = Infinity;
  for (const { time, label } of annotations) {
    // A change in the last step lies beyond the last value, which is drawn at the start of its step.
    const x = Math.min(plot.valToPos(time, "x", true), bbox.left + bbox.width);
    if (!(x >= bbox.left)) continue;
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
    // On the right, half of the last tick label has to fit.
    padding: [8, 18, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, points: { show: !isStacked }, sync: { key: "service" } },
    scales: { y: { range: (_, __, highest) => [0, Math.max(highest * 1.1, softMax)] } },
    axes: [
      { ...axis, grid: { show: false }, size: 24, space: 60, incrs: TIME_STEPS, values: (_, at) => at.map(time) },
      { ...axis, size: 58, space: 30, values: (_, at) => at.map((value) => format(value).replace(".0", "")) },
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
