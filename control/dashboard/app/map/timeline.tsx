// Selects the time window of the map: now, or a minute of the last hours.
import { duration, time } from "../format";
import { minutesAgo } from "./state";

/** Minutes before now, from left to right. The steps get finer towards now. */
const stops = [360, 300, 240, 180, 150, 120, 105, 90, 75, 60, 50, 40, 30, 25, 20, 15, 12, 10, 8, 6, 5, 4, 3, 2, 1, 0];

export function Timeline() {
  const ago = minutesAgo.value;
  const text = ago === 0 ? "Now" : `${duration(ago * 60)} ago, ${time(Date.now() / 1000 - ago * 60)}`;
  return (
    <div class={ago === 0 ? "timeline" : "timeline past"}>
      <label>
        <span class="hidden">Time that the map shows</span>
        <input
          type="range"
          min={0}
          max={stops.length - 1}
          value={stops.indexOf(ago)}
          aria-valuetext={text}
          onInput={(event) => (minutesAgo.value = stops[Number(event.currentTarget.value)] ?? 0)}
        />
      </label>
      <output>{text}</output>
      {ago !== 0 && (
        <button type="button" onClick={() => (minutesAgo.value = 0)}>
          Back to now
        </button>
      )}
    </div>
  );
}
