// The icons of the dashboard, on a grid of 16 by 16.

const paths = {
  healthy: "M3.5 8.5l3 3 6-7",
  slow: "M8 2.5a5.5 5.5 0 1 0 0 11 5.5 5.5 0 0 0 0-11M8 5.2V8l2 1.4",
  degraded: "M8 4.5v4.5M8 11.8v.2",
  failing: "M8 4v5M8 11.8v.2",
  down: "M4.5 4.5l7 7M11.5 4.5l-7 7",
  idle: "M4 8h8",
  lock: "M4 7.5h8v6H4zM5.7 7.5V5.3a2.3 2.3 0 0 1 4.6 0v2.2",
  open: "M4 7.5h8v6H4zM5.7 7.5V5a2.3 2.3 0 0 1 4.4-.9",
  gateway: "M2.5 8h9M8 4.5 11.5 8 8 11.5M13.5 3v10",
  client: "M2.5 3.5h11v7h-11zM6 13.5h4M8 10.5v3",
  external:
    "M8 2.2a5.8 5.8 0 1 0 0 11.6A5.8 5.8 0 0 0 8 2.2M2.2 8h11.6M8 2.2c-3.6 3.5-3.6 8.1 0 11.6M8 2.2c3.6 3.5 3.6 8.1 0 11.6",
  namespace: "M2.5 5.5 8 2.5l5.5 3L8 8.5zM2.5 8.2 8 11.2l5.5-3M2.5 10.8l5.5 3 5.5-3",
  search: "M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9M10.3 10.3l3.4 3.4",
  close: "M4 4l8 8M12 4l-8 8",
  copy: "M5.5 5.5h7.5v8H5.5zM10.5 5.5v-3H3v8h2.5",
  sun: "M8 5.2a2.8 2.8 0 1 0 0 5.6 2.8 2.8 0 0 0 0-5.6M8 1.5v1M8 13.5v1M1.5 8h1M13.5 8h1M3.4 3.4l.7.7M11.9 11.9l.7.7M3.4 12.6l.7-.7M11.9 4.1l.7-.7",
  moon: "M13 9.8A5.5 5.5 0 0 1 6.2 3a5.5 5.5 0 1 0 6.8 6.8z",
  system: "M8 2.5a5.5 5.5 0 1 0 0 11zM8 2.5a5.5 5.5 0 0 1 0 11",
  signOut: "M9.5 2.5H3v11h6.5M6.5 8h7M11 5.5 13.5 8 11 10.5",
  plus: "M8 3.5v9M3.5 8h9",
  minus: "M3.5 8h9",
  fit: "M2.5 6V2.5H6M10 2.5h3.5V6M13.5 10v3.5H10M6 13.5H2.5V10",
  previous: "M10 3.5 5.5 8l4.5 4.5",
  next: "M6 3.5 10.5 8 6 12.5",
  zoomOut: "M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9M10.3 10.3l3.4 3.4M5 7h4",
  arrow: "M3 8h10M9 4l4 4-4 4",
};

export type IconName = keyof typeof paths;

/** A decorative icon: the text beside it says the same. */
export function Icon({ name }: { name: IconName }) {
  return (
    <svg class={`icon icon-${name}`} viewBox="0 0 16 16" aria-hidden="true">
      <path d={paths[name]} />
    </svg>
  );
}
