// A chart of a number that tasks report, or of what they use. Its size and its scale are part of the address.

import { duration, figure, figures, percentDone } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { address, setQuery } from "../core/router.js";
import { linearScale, logScale, STEPS, tickText } from "../core/scale.js";
import { Cursor, shareAt } from "./chart.js";
import { Icon } from "./icon.js";
import { Table } from "./table.js";

/** The style sheet has this many colours for lines. */
export const LOOKS = 10;
/** The look of lines for which no colour is left. They lie behind the others. */
export const GREY = "grey";
/** This many values under the pointer fit into half of a chart. */
const [READOUT_ROWS, LARGE_READOUT_ROWS] = [4, 9];

const percentTick = (tick, ticks) => `${tickText(100 * tick, ticks.map((one) => 100 * one))}%`;

/** The horizontal axes. `place` is where a point of the API, `[seconds, value, step, progress]`, has that number. */
export const AXES = {
  step: { title: "Step", place: 2, format: figure, tick: tickText },
  progress: { title: "Progress", place: 3, format: percentDone, tick: percentTick },
  time: { title: "Run time", place: 0, format: duration, tick: duration, stepFor: STEPS.time },
};

export const hasAxis = (points, axis) => points.some((point) => point[axis.place] != null);

export const Swatch = ({ look, dashed }) => html`
  <svg class="swatch" viewBox="0 0 22 8" aria-hidden="true">
    <path class="line look-${look}" data-dashed=${dashed} d="M1 4h20" />
  </svg>
`;

const nearest = (items, distance) => items.reduce((best, item) => (distance(item) < distance(best) ? item : best));
const extent = (values) => [values.reduce((a, b) => Math.min(a, b)), values.reduce((a, b) => Math.max(a, b))];

/** Returns whether a parameter of the address lists a chart, and a function that changes this. No name contains a =. */
function switchOf(parameter, title) {
  const titles = address.value.query[parameter]?.split("=") ?? [];
  const isOn = titles.includes(title);
  const changed = isOn ? titles.filter((other) => other !== title) : [...titles, title];
  return [isOn, () => setQuery({ [parameter]: changed.join("=") })];
}

function Points({ title, lines, axis, format: ownFormat }) {
  const [open, setOpen] = useState(false);
  const rows = open ? lines.flatMap(({ name, points }) => points.map((point) => ({ name, ...point }))) : [];
  const format = ownFormat ?? figures(rows.map(({ value }) => value));
  const columns = [
    lines.length > 1 && { title: "Line", cell: (row) => row.name },
    { title: axis.title, cell: (row) => axis.format(row.at) },
    { title: "Value", class: "figure", cell: (row) => format(row.value) },
  ];
  return html`
    <details onToggle=${(event) => setOpen(event.target.open)}>
      <summary>As a table</summary>
      ${open && html`<${Table} label=${title} columns=${columns} rows=${rows} />`}
    </details>
  `;
}

/** Returns the point of each line that passes the pointer's position on the horizontal axis, the nearest first. */
function pointsUnder(pointer, lines, x, y) {
  const distance = ({ at, value }) => Math.hypot(x.share(at) - pointer.x, y.share(value) - pointer.y);
  const found = lines.map((line) => ({ line, ...nearest(line.points, ({ at }) => Math.abs(x.share(at) - pointer.x)) }));
  found.sort((one, other) => distance(one) - distance(other));
  const passes = ({ line }) => {
    const [first, last] = extent(line.points.map(({ at }) => at));
    return first <= found[0].at && found[0].at <= last;
  };
  return found.filter(passes);
}

function Readout({ points, axis, format = figures(points.map(({ value }) => value)), pointer }) {
  const row = (point) => html`
    <tr class=${point === points[0] ? "nearest" : null}>
      <td><${Swatch} ...${point.line} />${point.line.name}</td>
      ${points.some(({ line }) => line.about) && html`<td class="about">${point.line.about}</td>`}
      <td class="figure">${format(point.value)}</td>
      <td class="figure muted">at ${axis.format(point.at)}</td>
    </tr>
  `;
  const rows = points.toSorted((one, other) => other.value - one.value).map(row);
  const farCorner = { [pointer.x > 0.5 ? "left" : "right"]: 0, [pointer.y > 0.5 ? "bottom" : "top"]: 0 };
  return html`<div class="readout" style=${farCorner}><table><tbody>${rows}</tbody></table></div>`;
}

function Canvas({ lines, x, y, axis, format, tick, limit, lit, isLarge }) {
  const [pointer, setPointer] = useState(null);
  const move = (event) => {
    const { bottom, height } = event.currentTarget.getBoundingClientRect();
    setPointer({ x: shareAt(event), y: (bottom - event.clientY) / height });
  };
  const pointed = pointer ? pointsUnder(pointer, lines, x, y).slice(0, isLarge ? LARGE_READOUT_ROWS : READOUT_ROWS) : [];
  const litTask = pointed[0]?.line.task ?? lit;
  const left = (at) => (100 * x.share(at)).toFixed(2);
  // Browsers drop a path with a huge coordinate, so a value far beyond the scale is drawn closer to it.
  const top = (value) => (100 - 100 * Math.max(-100, Math.min(100, y.share(value)))).toFixed(2);
  const place = ({ at, value }) => `${left(at)} ${top(value)}`;
  const dot = (point, look) => html`<path class="line end look-${look}" d="M${place(point)}h.001" />`;
  // Where a task counts its steps from the beginning again, no stroke leads back.
  const stroke = (point, index, points) => (point.at >= points[index - 1]?.at ? "L" : "M") + place(point);
  const draw = ({ name, task, look, dashed, points }) => html`
    <g key=${name} data-line=${name} class=${litTask === task ? "lit" : lit && "dimmed"}>
      <path class="line look-${look}" data-dashed=${dashed} d=${points.map(stroke).join("")} />
      ${dot(points.at(-1), look)}
    </g>
  `;
  const backToFront = lines.toSorted((one, other) => (other.look === GREY) - (one.look === GREY));
  const grid = [...x.ticks.map((at) => `M${left(at)} 0v100`), ...y.ticks.map((value) => `M0 ${top(value)}h100`)];
  return html`
    <div class="scale">${y.ticks.map((value) => html`<span style=${{ top: `${top(value)}%` }}>${tick(value, y.ticks)}</span>`)}</div>
    <div class="plot" onPointerDown=${move} onPointerMove=${move} onPointerLeave=${() => setPointer(null)}>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
        <path class="grid" d=${grid.join("")} />
        ${limit > 0 && html`<path class="grid limit" d="M0 ${top(limit)}h100" />`} ${backToFront.map(draw)}
        ${pointed.map((point) => dot(point, point.line.look))}
      </svg>
      ${pointer &&
      html`
        <${Cursor} share=${x.share(pointed[0].at)} />
        <${Readout} points=${pointed} axis=${axis} format=${format} pointer=${pointer} />
      `}
    </div>
    <div class="ticks">
      ${x.ticks.map((at) => html`<span style=${{ left: `${left(at)}%` }}>${axis.tick(at, x.ticks)}</span>`)}
      <p>${axis.title}</p>
    </div>
  `;
}

/** The other lines keep at least this share of a chart's height beside those of failed tasks. */
const LEAST_SHARE = 0.1;

/** Returns the lines that set the scale. A task that has diverged would squeeze all good ones into a single stroke. */
function linesInScale(lines) {
  const heightOf = (some) => {
    const [low, high] = extent(valuesOf(some));
    return high - low;
  };
  const good = lines.filter(({ hasFailed }) => !hasFailed);
  const goodHeight = good.length ? heightOf(good) : 0;
  return goodHeight > 0 && goodHeight < LEAST_SHARE * heightOf(lines) ? good : lines;
}

const valuesOf = (lines) => lines.flatMap(({ points }) => points.map(({ value }) => value));

/**
 * `lines` are `{name, about, task, look, dashed, hasFailed, points}`. They are drawn against `axis`, or else against the
 * time. The lines of the task `lit` stand out. `use` is given for a resource: `{format, stepFor, limit}`.
 * `noteOf` gets the title and the set of tasks that are drawn, and returns a sentence to stand below the chart.
 */
export function Plot({ title, lines: given, axis: wanted = AXES.time, use, lit, noteOf }) {
  const [isLog, switchLog] = switchOf("log", title);
  const [isLarge, switchLarge] = switchOf("large", title);
  const { format, stepFor, limit } = use ?? {};
  const axis = given.some(({ points }) => hasAxis(points, wanted)) ? wanted : AXES.time;
  const placed = (points) => points.map((point) => ({ at: point[axis.place], value: point[1] }));
  const fits = ({ at, value }) => at != null && (value > 0 || !isLog);
  const lines = given.map((line) => ({ ...line, points: placed(line.points).filter(fits) })).filter((line) => line.points.length);
  const [all, shown] = [given, lines].map((some) => some.flatMap(({ points }) => points));
  if (!all.length) return null;
  const inScale = isLog ? lines : linesInScale(lines);

  const canvas = () => {
    const [first, last] = extent(shown.map(({ at }) => at));
    const [low, high] = extent([...valuesOf(inScale), ...(limit ? [limit] : [])]);
    const intervals = isLarge ? 10 : 5;
    // A training that goes on from the checkpoint of another job should fill its chart too.
    const beginsLate = axis !== AXES.time && first > last / 10;
    const x = linearScale(beginsLate ? first : Math.min(0, first), last, 5, axis);
    const y = isLog ? logScale(low, high, intervals) : linearScale(use ? 0 : low, high, intervals, { stepFor, rounded: true });
    return html`<${Canvas} ...${{ lines, x, y, axis, format, limit, lit, isLarge }} tick=${use ? format : tickText} />`;
  };
  const note = noteOf?.(title, new Set(lines.map(({ task }) => task)));
  const isOneTask = given.every(({ task }) => task === given[0].task);
  return html`
    <figure class=${isLarge ? "curve large" : "curve"}>
      <figcaption>
        <b>${title}</b>
        <span class="muted figure">${isOneTask && (format ?? figure)(all.at(-1)[1]) + (limit ? ` of ${format(limit)}` : "")}</span>
        ${!use &&
        html`<button class="toggle" aria-label="Log scale for ${title}" aria-pressed=${isLog} onClick=${switchLog}>Log</button>`}
        <button class="toggle" title="Enlarge" aria-label="Enlarge ${title}" aria-pressed=${isLarge} onClick=${switchLarge}>
          <${Icon} name="enlarge" />
        </button>
      </figcaption>
      ${shown.length > 0 && canvas()}
      ${note && html`<small>${note}</small>`}
      ${inScale !== lines && html`<small>Failed tasks go beyond this scale.</small>`}
      ${isLog && all.some(([, value]) => value <= 0) && html`<small>Values of zero or less are left out.</small>`}
      ${all.some((point) => point[axis.place] == null) &&
      html`<small>Values without a ${axis.title.toLowerCase()} are left out.</small>`}
      <${Points} title=${title} lines=${lines} axis=${axis} format=${format} />
    </figure>
  `;
}
