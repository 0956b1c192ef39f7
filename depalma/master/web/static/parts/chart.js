// Figures over time, one named lane each, so that none is told from another by colour. The masters do the binning.

import { dateTime, duration, number, time } from "../core/format.js";
import { html, useMemo, useState } from "../core/html.js";
import { Table } from "./table.js";

const rounded = (value) => number(value >= 10 ? Math.round(value) : value);

/** Returns the outline and the area of the values; null is a gap. */
function shapes(values, top) {
  let line = "";
  let area = "";
  values.forEach((value, index) => {
    if (value == null) return;
    const y = (100 - (100 * value) / top).toFixed(1);
    const first = values[index - 1] == null;
    const last = values[index + 1] == null;
    const step = `L${index + 0.5} ${y}${last ? "h.5" : ""}`;
    line += (first ? `M${index} ${y}` : "") + step;
    area += (first ? `M${index} 100V${y}` : "") + step + (last ? "V100z" : "");
  });
  return { line, area };
}

/**
 * `at` is the index of the value to name; without one, the highest is named. The values are means, so the true `peak`
 * may be above them all. If that is not given, or `isRough`, only a lower bound is known.
 */
export function Lane({ label, tone, values, top, peak, isRough = peak == null, format = rounded, at, isTotal }) {
  const most = Math.max(peak ?? 0, ...values);
  const { line, area } = useMemo(() => shapes(values, Math.max(top ?? 0, most) || 1), [values, top, most]);
  const highest = isTotal ? `${format(most)} in all` : `peak ${isRough && most ? "≥ " : ""}${format(most)}`;
  const figure = at == null ? highest : values[at] == null ? "not recorded" : format(values[at]);
  return html`
    <div class="lane ${tone}">
      <div class="row">
        <span class="state">${label}</span>
        <span class="muted figure">${figure}</span>
      </div>
      <svg class="area" viewBox="0 0 ${values.length || 1} 100" preserveAspectRatio="none" aria-hidden="true">
        <path class="under" d=${area} />
        <path d=${line} />
      </svg>
    </div>
  `;
}

export const Axis = ({ since, until, children }) => html`
  <div class="axis">
    <span class="time">${time(since)}</span>
    <span class="time minor">${children ?? duration(until - since)}</span>
    <span class="time">${time(until)}</span>
  </div>
`;

export const Cursor = ({ share }) => html`<div class="cursor" style=${{ transform: `translateX(${100 * share}%)` }} />`;

/** Returns where the pointer is in the element that listens: 0 at its left edge, 1 at its right. */
export function shareAt(event) {
  const { left, width } = event.currentTarget.getBoundingClientRect();
  return Math.max(0, Math.min(1, (event.clientX - left) / width));
}

export function AsTable({ lanes, since, step }) {
  const [open, setOpen] = useState(false);
  const column = ({ label, values, format = rounded }) => ({
    title: label,
    class: "figure",
    cell: (bin) => format(values[bin]),
  });
  const columns = [{ title: "Time", cell: (bin) => dateTime(since + bin * step) }, ...lanes.map(column)];
  const changes = (bin) => lanes.some(({ values }) => values[bin] != null && values[bin] !== values[bin - 1]);
  return html`
    <details onToggle=${(event) => setOpen(event.target.open)}>
      <summary>As a table</summary>
      ${open &&
      html`
        <${Table} label="Values over time" columns=${columns} rows=${[...lanes[0].values.keys()].filter(changes)} />
      `}
    </details>
  `;
}

/** Lanes `{label, tone, values, top, format}` whose first value is of `since`, and the next `step` seconds later. */
export function Chart({ lanes, since, step }) {
  const [at, setAt] = useState(null);
  const bins = lanes[0].values.length;
  const point = (event) => setAt(Math.min(bins - 1, Math.floor(shareAt(event) * bins)));
  return html`
    <div class="chart">
      <div class="plot" onPointerMove=${point} onPointerLeave=${() => setAt(null)}>
        ${lanes.map((lane) => html`<${Lane} ...${lane} at=${at} />`)}
        ${at != null && html`<${Cursor} share=${(at + 0.5) / bins} />`}
      </div>
      <${Axis} since=${since} until=${since + bins * step}>${at == null ? null : time(since + at * step)}<//>
      <${AsTable} lanes=${lanes} since=${since} step=${step} />
    </div>
  `;
}

export function runningTotal(counts) {
  let total = 0;
  return counts.map((value) => (total += value ?? 0));
}
