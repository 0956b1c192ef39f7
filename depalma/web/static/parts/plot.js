// Lines over the run time of tasks: a number that they report, or what they use.

import { duration, figure } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { Cursor, shareAt } from "./chart.js";
import { Table } from "./table.js";

/** The style sheet has so many looks of lines, which differ in colour or in their dashes. */
export const LOOKS = 10;

export const Swatch = ({ look }) => html`
  <svg class="swatch" viewBox="0 0 22 8" aria-hidden="true"><path class="line look-${look}" d="M1 4h20" /></svg>
`;

const nearest = (items, distance) => items.reduce((best, item) => (distance(item) < distance(best) ? item : best));

function rangeOf(values, limit, fromZero) {
  const low = fromZero ? 0 : Math.min(...values);
  const high = Math.max(...values, limit || -Infinity);
  if (high === low) return { low: Math.min(0, 2 * low), high: low ? Math.max(0, 2 * high) : 1 };
  if (fromZero) return { low, high };
  // With round ends, the scale is easier to read and does not move with every report.
  const step = 10 ** Math.floor(Math.log10((high - low) / 2));
  return { low: Math.floor(low / step) * step, high: Math.ceil(high / step) * step };
}

function Points({ title, lines, format }) {
  const [open, setOpen] = useState(false);
  const columns = [
    lines.length > 1 && { title: "Task", cell: (row) => row.name },
    { title: "After", cell: (row) => duration(row.at) },
    { title: "Value", class: "figure", cell: (row) => format(row.value) },
  ];
  const rows = () => lines.flatMap(({ name, points }) => points.map(([at, value]) => ({ name, at, value })));
  return html`
    <details onToggle=${(event) => setOpen(event.target.open)}>
      <summary>As a table</summary>
      ${open && html`<${Table} label=${title} columns=${columns} rows=${rows()} />`}
    </details>
  `;
}

/**
 * `lines` are `{name, look, points}`, and a point is `[seconds, value]`. The line named `lit` stands out.
 * `limit` is drawn as a dashed line.
 */
export function Plot({ title, lines: given, format = figure, limit, fromZero, lit }) {
  const [pointer, setPointer] = useState(null);
  const lines = given.filter(({ points }) => points?.length);
  if (!lines.length) return null;
  const { low, high } = rangeOf(lines.flatMap(({ points }) => points.map(([, value]) => value)), limit, fromZero);
  const until = Math.max(...lines.map(({ points }) => points.at(-1)[0])) || 1;
  const x = (at) => at / until;
  const y = (value) => (high - value) / (high - low);
  const place = ([at, value]) => `${(100 * x(at)).toFixed(2)} ${(100 * y(value)).toFixed(2)}`;

  const candidate = ({ name, points }) => {
    const [at, value] = nearest(points, ([seconds]) => Math.abs(x(seconds) - pointer.x));
    return { name, at, value, distance: Math.hypot(x(at) - pointer.x, y(value) - pointer.y) };
  };
  const pointed = pointer && nearest(lines.map(candidate), ({ distance }) => distance);
  const alone = lines.length === 1;
  let reading = alone ? format(lines[0].points.at(-1)[1]) + (limit ? ` of ${format(limit)}` : "") : "";
  if (pointed) reading = `${alone ? "" : `${pointed.name}: `}${format(pointed.value)} after ${duration(pointed.at)}`;

  const move = (event) => {
    const { top, height } = event.currentTarget.getBoundingClientRect();
    setPointer({ x: shareAt(event), y: (event.clientY - top) / height });
  };
  const draw = ({ name, look = 0, points }) => html`
    <g key=${name} class="look-${look}" opacity=${(pointed?.name ?? lit ?? name) === name ? 1 : 0.2}>
      <path class="line" d="M${points.map(place).join("L")}" />
      <path class="line end" d="M${place(points.at(-1))}h.001" />
    </g>
  `;
  return html`
    <figure class="curve">
      <figcaption><b>${title}</b><span class="muted figure">${reading}</span></figcaption>
      <div class="scale">${[high, (high + low) / 2, low].map((value) => html`<span>${format(value)}</span>`)}</div>
      <div class="plot" onPointerMove=${move} onPointerLeave=${() => setPointer(null)}>
        <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
          <path class="grid" d="M0 0h100M0 50h100M0 100h100" />
          ${limit > 0 && html`<path class="grid limit" d="M${place([0, limit])}h100" />`} ${lines.map(draw)}
        </svg>
        ${pointed && html`<${Cursor} share=${x(pointed.at)} />`}
      </div>
      <div class="axis"><span>0s</span><span>${duration(until)}</span></div>
      <${Points} title=${title} lines=${lines} format=${format} />
    </figure>
  `;
}
