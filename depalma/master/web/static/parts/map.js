// Many things as squares, each with the tone and the sign of its state. One path a state keeps the document small.

import { html, useLayoutEffect, useMemo, useRef, useState } from "../core/html.js";
import { iconOf, toneOf } from "./state.js";

const UNIT = 16;
const HEIGHT_PX = 170; // aimed at; squares stay large enough for their signs
// The icons without their rings, from the middle of a square.
const SIGNS = {
  check: "m-2.5 0 1.8 2 3.2-4",
  cross: "m-2.3-2.3 4.6 4.6m0-4.6-4.6 4.6",
  play: "m-1.2-2v4l3.2-2z",
  pause: "m-1.5-2.3v4.6m3 0v-4.6",
  clock: "m-.5-2.5v3h2.5",
  stop: "m-2.3 2.3 4.6-4.6",
  alert: "m0-3v3.3m0 2.6v.1",
  drain: "m-2.5-1 2.5 2.5 2.5-2.5",
  lock: "m-2.5 0h5",
  person: "m0-3.2a1 1 0 1 0 .1 0m-2.7 6.2q2.6-3.5 5.2 0",
};

function useWidth(box) {
  const [width, setWidth] = useState(300);
  useLayoutEffect(() => {
    const measure = () => box.current && setWidth(box.current.clientWidth);
    const observer = new ResizeObserver(() => requestAnimationFrame(measure));
    observer.observe(box.current);
    measure();
    return () => observer.disconnect();
  }, []);
  return width;
}

// A square is drawn once, as a pattern: a thousand stroked shapes would be painted too slowly for dragging.
function squares(states, columns) {
  const place = (index) => `M${(index % columns) * UNIT} ${Math.floor(index / columns) * UNIT}h16v16h-16z`;
  const places = (state) => states.map((one, index) => (one === state ? place(index) : "")).join("");
  const draw = (state) => html`
    <pattern id="square-${state}" width=${UNIT} height=${UNIT} patternUnits="userSpaceOnUse">
      <path class="square ${state === "working" ? state : toneOf(state)}" d="M2.5 2.5h11v11h-11z" />
      ${state !== "queued" && html`<path class="sign" d="M8 8${SIGNS[iconOf(state)] ?? ""}" />`}
    </pattern>
    <path fill="url(#square-${state})" shape-rendering="crispEdges" d=${places(state)} />
  `;
  return [...new Set(states)].sort().map(draw);
}

/** `describe(index)` puts a square into words, `open(index)` is what a click or Enter does. */
export function StateMap({ label, states, describe, open, hint }) {
  const box = useRef();
  const width = useWidth(box);
  const [pointed, point] = useState(null);
  const side = Math.max(11, Math.min(28, Math.round(Math.sqrt((width * HEIGHT_PX) / states.length))));
  const columns = Math.max(1, Math.floor(width / side));
  const drawn = useMemo(() => squares(states, columns), [states.join(), columns]);
  const at = pointed in states ? pointed : null;
  const under = (event) => {
    const { left, top } = event.currentTarget.getBoundingClientRect();
    const cell = (pixels) => Math.floor(pixels / side);
    return cell(event.clientY - top) * columns + cell(event.clientX - left);
  };
  const press = (event) => {
    if (event.key === "Enter") return open(at ?? 0);
    const step = {
      ArrowLeft: -1,
      ArrowRight: 1,
      ArrowUp: -columns,
      ArrowDown: columns,
      Home: -Infinity,
      End: Infinity,
    }[event.key];
    if (!step || event.altKey) return;
    event.preventDefault();
    point(Math.max(0, Math.min(states.length - 1, at + step)));
  };
  return html`
    <div
      class="map"
      ref=${box}
      role="slider"
      tabindex="0"
      aria-label="${label}. Enter opens one."
      aria-valuemin="0"
      aria-valuemax=${states.length - 1}
      aria-valuenow=${at ?? 0}
      aria-valuetext=${describe(at ?? 0)}
      onKeyDown=${press}
      onFocus=${() => point(at ?? 0)}
      onBlur=${() => point(null)}
    >
      <svg
        width=${columns * side}
        viewBox="0 0 ${columns * UNIT} ${Math.ceil(states.length / columns) * UNIT}"
        aria-hidden="true"
        onPointerMove=${(event) => point(under(event))}
        onPointerLeave=${() => point(null)}
        onClick=${(event) => under(event) in states && open(under(event))}
      >
        ${drawn}
        ${at != null &&
        html`
          <rect x=${(at % columns) * UNIT + 1} y=${Math.floor(at / columns) * UNIT + 1} width="14" height="14" rx="2" />
        `}
      </svg>
      <p class="note">${at == null ? hint : describe(at)}</p>
    </div>
  `;
}
