// Chooses the time range on a chart.
import { useRef } from "preact/hooks";
import type uPlot from "uplot";
import { setRange } from "../time_range";

/** A shorter drag, in pixels, is a click. */
const DRAG_MIN = 6;

/** The handlers that select steps. uPlot's own selection knows neither touch nor the keyboard. */
export function useBrush(plot: { current: uPlot | undefined }, stepSeconds: number, cursorIndex: number) {
  /** The time where the selection began. Unlike an index, it stays true when new steps arrive. */
  const anchor = useRef<number>(undefined);
  const pressedAt = useRef<number>(undefined);
  const timeOf = (index: number) => plot.current!.data[0][index] ?? 0;
  const indexAt = (event: PointerEvent) =>
    plot.current!.posToIdx(event.clientX - plot.current!.over.getBoundingClientRect().left);
  const show = (index: number) => {
    const chart = plot.current!;
    const left = chart.valToPos(timeOf(index), "x");
    const other = chart.valToPos(anchor.current ?? timeOf(index), "x");
    chart.setCursor({ left, top: 1 });
    const area = {
      left: Math.min(left, other),
      width: Math.abs(left - other),
      top: 0,
      height: chart.over.clientHeight,
    };
    chart.setSelect(area, false);
  };
  const cancel = () => {
    anchor.current = undefined;
    pressedAt.current = undefined;
    plot.current?.setSelect({ left: 0, width: 0, top: 0, height: 0 }, false);
    plot.current?.setCursor({ left: -10, top: -10 });
  };
  const apply = (index: number) => {
    const ends = [anchor.current ?? timeOf(index), timeOf(index)];
    const until = Math.max(...ends) + stepSeconds;
    cancel();
    setRange({ until, seconds: until - Math.min(...ends) });
  };
  return {
    onPointerDown(event: PointerEvent) {
      if (event.button !== 0) return;
      (event.currentTarget as Element).setPointerCapture(event.pointerId);
      pressedAt.current = event.clientX;
      anchor.current = timeOf(indexAt(event));
    },
    onPointerMove: (event: PointerEvent) => pressedAt.current !== undefined && show(indexAt(event)),
    onPointerUp: (event: PointerEvent) =>
      Math.abs(event.clientX - (pressedAt.current ?? event.clientX)) >= DRAG_MIN ? apply(indexAt(event)) : cancel(),
    onPointerCancel: cancel,
    onBlur: cancel,
    onKeyDown(event: KeyboardEvent) {
      const last = plot.current!.data[0].length - 1;
      const from = cursorIndex < 0 ? last : cursorIndex;
      if (event.key === "Enter") return apply(from);
      if (event.key === "Escape") return cancel();
      const move = { ArrowLeft: -1, ArrowRight: 1, PageDown: -10, PageUp: 10, Home: -last, End: last }[event.key];
      if (move === undefined) return;
      event.preventDefault();
      anchor.current = event.shiftKey ? (anchor.current ?? timeOf(from)) : undefined;
      show(Math.min(last, Math.max(0, from + move)));
    },
  };
}
