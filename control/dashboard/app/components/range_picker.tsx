// Chooses the time range of all pages. Charts choose one too.
import { span } from "../format";
import { describe, now, range, SECONDS_MAX, STATS_SECONDS, setRange, type TimeRange } from "../time_range";
import { Icon, type IconName } from "./icons";

const PRESETS = [300, 900, 3600, 6 * 3600, 86_400, 7 * 86_400, SECONDS_MAX];

export function RangePicker() {
  const { until, seconds } = range.value;
  const length = seconds ?? STATS_SECONDS;
  const isPreset = until === undefined && (seconds === undefined || PRESETS.includes(seconds));
  const step = (icon: IconName, text: string, to: () => TimeRange, isDisabled = false) => (
    <button
      type="button"
      class="quiet"
      title={text}
      aria-label={text}
      disabled={isDisabled}
      onClick={() => setRange(to())}
    >
      <Icon name={icon} />
    </button>
  );
  return (
    <div class={until === undefined ? "range" : "range past"}>
      {step("previous", "Earlier", () => ({ until: (until ?? now()) - length, seconds: length }))}
      <select
        aria-label="Time range"
        value={isPreset ? (seconds ?? 0) : "custom"}
        onChange={(event) => setRange({ seconds: Number(event.currentTarget.value) })}
      >
        {!isPreset && <option value="custom">{describe()}</option>}
        <option value={0}>Now</option>
        {PRESETS.map((preset) => (
          <option value={preset}>Last {span(preset)}</option>
        ))}
      </select>
      {step("next", "Later", () => ({ until: until! + length, seconds }), until === undefined)}
      {step("zoomOut", "Widen the time range", () => ({ until: until && until + length, seconds: 3 * length }))}
    </div>
  );
}

/** A heading that says which time range its stats cover. */
export function Heading({ children, time = describe() }: { children: string; time?: string }) {
  return (
    <h2>
      {children} <small class="soft">{time}</small>
    </h2>
  );
}
