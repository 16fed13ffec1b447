// A line or area chart over time.
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { time } from "../format";
import { color, isDark } from "../theme";

export interface Line {
  label: string;
  /** The name of a color in the style sheet. */
  color: string;
  values: (number | null)[];
}

interface Properties {
  title: string;
  /** Seconds of Unix time, one for each value. */
  times: number[];
  lines: Line[];
  /** Stacks the series as areas, the first at the bottom. */
  isStacked?: boolean;
  format: (value: number) => string;
  /** The smallest maximum of the y-axis. */
  softMax: number;
}

const HEIGHT = 168;
/** Seconds between the ticks of the time axis. */
const TIME_STEPS = [60, 300, 900, 3600, 10800];

export function Chart({ title, times, lines, isStacked = false, format, softMax }: Properties) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const [cursorIndex, setCursorIndex] = useState<number | null>(null);
  const data = [times, ...heights(lines, isStacked)] as uPlot.AlignedData;
  const current = useRef(data);
  current.current = data;

  useEffect(() => {
    const element = box.current!;
    const width = () => element.clientWidth;
    const chart = new uPlot(
      { ...settings(lines, isStacked, format, softMax, setCursorIndex), width: width(), height: HEIGHT },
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
  useEffect(() => plot.current?.setData(data), [times, lines]);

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
          {cursorIndex !== null && times[cursorIndex] !== undefined && <li class="at">{time(times[cursorIndex]!)}</li>}
        </ul>
      </figcaption>
      <div ref={box} class="plot" aria-hidden="true" />
    </figure>
  );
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

function settings(
  lines: Line[],
  isStacked: boolean,
  format: (value: number) => string,
  softMax: number,
  onPoint: (at: number | null) => void,
): Omit<uPlot.Options, "width" | "height"> {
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
