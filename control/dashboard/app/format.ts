// Human-readable numbers.

const THIN_SPACE = "\u202f";

export function rate(perSecond: number): string {
  if (perSecond > 0 && perSecond < 0.05) return "<0.1/s";
  return `${short(perSecond)}/s`;
}

/** Three digits at most: 0.4, 12, 340, 1.2k. */
export function short(value: number): string {
  if (value >= 999_500) return `${(value / 1e6).toFixed(1)}M`;
  if (value >= 9_950) return `${Math.round(value / 1000)}k`;
  if (value >= 999.5) return `${(value / 1000).toFixed(1)}k`;
  if (value >= 9.95 || value === 0) return value.toFixed(0);
  return value.toFixed(1);
}

export function percent(value: number): string {
  if (value > 0 && value < 0.05) return `<0.1${THIN_SPACE}%`;
  // 99.96 % must not round up to 100 %.
  if (value >= 99.9 && value < 100) return `${(Math.floor(value * 100) / 100).toFixed(2)}${THIN_SPACE}%`;
  const isWhole = Number.isInteger(value) || value > 100 || (Math.abs(value) >= 9.95 && value < 90);
  return `${value.toFixed(isWhole ? 0 : 1)}${THIN_SPACE}%`;
}

export function milliseconds(value: number | null): string {
  if (value === null) return "–";
  if (value >= 9_950) return `${Math.round(value / 1000)}${THIN_SPACE}s`;
  if (value >= 999.5) return `${(value / 1000).toFixed(1)}${THIN_SPACE}s`;
  return `${value >= 9.95 ? value.toFixed(0) : value.toFixed(1)}${THIN_SPACE}ms`;
}

export function size(bytes: number): string {
  if (bytes >= 1e9) return `${(bytes / 1e9).toFixed(1)}${THIN_SPACE}GB`;
  if (bytes >= 1e6) return `${(bytes / 1e6).toFixed(1)}${THIN_SPACE}MB`;
  if (bytes >= 1e3) return `${(bytes / 1e3).toFixed(bytes < 1e4 ? 1 : 0)}${THIN_SPACE}kB`;
  return `${bytes.toFixed(0)}${THIN_SPACE}B`;
}

/** A duration in its largest unit: 40 s, 25 min, 23 h, 12 days. */
export function duration(seconds: number): string {
  const steps: [number, string][] = [
    [2 * 86400, "days"],
    [2 * 3600, "h"],
    [100, "min"],
  ];
  const unit = { days: 86400, h: 3600, min: 60 } as Record<string, number>;
  for (const [from, name] of steps)
    if (seconds >= from) return `${Math.floor(seconds / unit[name]!)}${THIN_SPACE}${name}`;
  return `${Math.floor(seconds)}${THIN_SPACE}s`;
}

/** A length of time without rounding: 90 s, 15 min, 6 h, 30 days. */
export function span(seconds: number): string {
  const units = Object.entries({ days: 86_400, h: 3600, min: 60 });
  const [name, unit] = units.find(([name, unit]) => seconds % unit === 0 && (name !== "days" || seconds > unit)) ?? [
    "s",
    1,
  ];
  return `${seconds / unit}${THIN_SPACE}${name}`;
}

const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const clockWithSeconds = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });

/** The time of day, from seconds of Unix time. */
export const time = (unix: number) => clock.format(unix * 1000);
export const timeWithSeconds = (unix: number) => clockWithSeconds.format(unix * 1000);
const dayAndMonth = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
export const day = (unix: number) => dayAndMonth.format(unix * 1000);
export const moment = (unix: number) => `${day(unix)} ${timeWithSeconds(unix)}`;
const calendar = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });
export const dateAndTime = (unix: number) => calendar.format(unix * 1000);

export const plural = (count: number, one: string, many = `${one}s`) =>
  `${count.toLocaleString("en")} ${count === 1 ? one : many}`;
