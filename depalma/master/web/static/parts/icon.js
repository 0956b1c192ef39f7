// Icons, as strokes on a grid of 16. Each stands beside a word, so screen readers skip it.

import { html } from "../core/html.js";

const RING = "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5z";
const STROKES = {
  overview: "M2 2h5v7H2zM10 2h4v3h-4zM10 8h4v6h-4zM2 12h5v2H2z",
  jobs: "M2 3.5h1M6 3.5h8M2 8h1M6 8h8M2 12.5h1M6 12.5h8",
  queue: "M4 2h8M4 14h8M5 2v3l6 6v3M11 2v3l-6 6v3",
  host: "M2 3h12v8H2zM5.5 14h5M8 11v3",
  gpu: "M1.5 2.5v11M1.5 4h13v7.5h-13M5 11.5v2h5v-2M10.5 6a1.75 1.75 0 1 0 0 3.5 1.75 1.75 0 0 0 0-3.5zM5 6.5V9",
  home: "M2.5 7.5 8 2.5l5.5 5v6h-4v-4h-3v4h-4z",
  rewind: "M2.3 6A6 6 0 1 1 2.3 10M2 2.5V6h3.5M8 5v3.3l2 1.2",
  code: "M5 4.5 1.5 8 5 11.5M11 4.5 14.5 8 11 11.5M9 3 7 13",
  data: "M2.5 4c0-2.7 11-2.7 11 0s-11 2.7-11 0v8c0 2.7 11 2.7 11 0V4M2.5 8c0 2.7 11 2.7 11 0",
  calendar: "M2.5 3.5h11v10h-11zM2.5 7h11M5.5 2v2.5M10.5 2v2.5",
  send: "M14 2 2 6.5l5 2.5 2.5 5zM7 9l7-7",
  masters: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h.5M4.5 11.25h.5",
  person: "M8 2a2.75 2.75 0 1 0 0 5.5A2.75 2.75 0 0 0 8 2zM2.5 14c0-5.5 11-5.5 11 0",
  record: "M3.5 2h9v12h-9zM6 5.5h4M6 8h4M6 10.5h2",
  check: `${RING}M5.3 8.2l1.9 1.9 3.5-4`,
  cross: `${RING}M5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4`,
  cut: `${RING}M5.3 8h5.4`,
  play: `${RING}M6.7 5.7v4.6L10.4 8z`,
  pause: `${RING}M6.5 5.8v4.4M9.5 5.8v4.4`,
  clock: `${RING}M8 4.8V8l2 1.5`,
  stop: `${RING}M3.7 12.3l8.6-8.6`,
  drain: `${RING}M8 5v6M5.7 8.8 8 11l2.3-2.2`,
  ring: RING,
  cpu: "M4 4h8v8H4zM6.5 1.5V4m3 0V1.5M6.5 12v2.5m3 0V12M1.5 6.5H4m0 3H1.5M12 6.5h2.5m0 3H12",
  memory: "M1.5 4h13v7h-13zM4.5 11v2M8 11v2M11.5 11v2M4.5 7v1M8 7v1M11.5 7v1",
  lock: "M3.5 7h9v7h-9zM5.5 7V4.5a2.5 2.5 0 0 1 5 0V7",
  alert: "M8 2 1.5 13.5h13zM8 6.5v3M8 11.5v.1",
  crown: "M3 12.5 2 4.5l3.5 2.5L8 3l2.5 4L14 4.5l-1 8z",
  copy: "M5.5 5.5h8v8h-8zM10.5 3v-.5h-8v8H3",
  download: "M8 2v8M4.8 7 8 10.2 11.2 7M2.5 13.5h11",
  search: "M7 2a5 5 0 1 0 0 10A5 5 0 0 0 7 2zM10.7 10.7 14 14",
  plus: "M8 3v10M3 8h10",
  menu: "M2 4h12M2 8h12M2 12h12",
  enlarge: "M9.5 2.5h4v4M13.5 2.5l-4 4M6.5 13.5h-4v-4M2.5 13.5l4-4",
  up: "M4 10l4-4 4 4",
  down: "M4 6l4 4 4-4",
};

export const Icon = ({ name }) => html`
  <svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d=${STROKES[name]} /></svg>
`;
