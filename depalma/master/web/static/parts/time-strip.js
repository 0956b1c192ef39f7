// The cluster's past as a strip with a cursor. While it is dragged, only the cursor moves; the rest is drawn once.

import { dateTime } from "../core/format.js";
import { html, useMemo, useRef, useState } from "../core/html.js";
import { AsTable, Axis, Cursor, Lane, shareAt } from "./chart.js";
import { Icon } from "./icon.js";
import { lookOf } from "./marks.js";

// The cluster below follows whenever the pointer rests this long: each moment costs the leader a search.
const REST_MS = 80;
const MARK_PX = 22;

function bands({ leaders, marks }, share) {
  const term = ({ leader, since, until }) => {
    const style = { left: `${100 * share(since)}%`, right: `${100 - 100 * share(until ?? Infinity)}%` };
    return html`<span class="span busy" style=${style}>${leader} leads</span>`;
  };
  // Of marks that would cover each other, the one that matters most is drawn.
  const placed = [];
  for (const mark of marks.toSorted((one, other) => lookOf(one).rank - lookOf(other).rank)) {
    if (placed.every(({ at }) => Math.abs(share(at) - share(mark.at)) * innerWidth > MARK_PX)) placed.push(mark);
  }
  const sign = (mark) => html`
    <span class="state ${lookOf(mark).tone}" style=${{ left: `${100 * share(mark.at)}%` }} title=${mark.text}>
      <${Icon} name=${lookOf(mark).icon} />
    </span>
  `;
  return html`
    <div class="band">${leaders.map(term)}</div>
    <div class="band">${placed.map(sign)}</div>
  `;
}

/** Returns the stretch of a history from its first recorded value to `latest`: a young cluster fills the strip too. */
function recorded(history, latest) {
  const step = history.step_s;
  const first = Math.max(0, history.running.findIndex((value) => value != null));
  const end = Math.max(first + 1, Math.min(history.running.length, Math.ceil((latest - history.since) / step)));
  const isRough = !history.exact_peaks;
  const lane = (label, tone, name) => ({ label, tone, values: history[name].slice(first, end), peak: history.peaks[name], isRough });
  const lanes = [
    lane("Running tasks", "busy", "running"),
    lane("Waiting tasks", "idle", "queued"),
    lane("Hosts connected", "good", "hosts_up"),
  ];
  return { lanes, step, since: history.since + first * step, until: history.since + end * step };
}

export function TimeStrip({ history, at, latest, choose }) {
  const [dragged, drag] = useState(null);
  const resting = useRef();
  const { lanes, step, since, until } = useMemo(() => recorded(history, latest), [history]);
  const share = (moment) => Math.max(0, Math.min(1, (moment - since) / (until - since)));
  const drawn = useMemo(
    () => html`${bands(history, share)}${lanes.map((lane) => html`<${Lane} ...${lane} />`)}`,
    [history],
  );
  const go = (moment) => choose(Math.round(Math.max(since, Math.min(until, moment))));
  const momentAt = (part) => since + part * (until - since);
  const move = (event) => {
    drag(shareAt(event));
    clearTimeout(resting.current);
    resting.current = setTimeout(go, REST_MS, momentAt(shareAt(event)));
  };
  const drop = () => {
    clearTimeout(resting.current);
    go(momentAt(dragged));
    drag(null);
  };
  const grab = (event) => {
    event.currentTarget.setPointerCapture(event.pointerId);
    move(event);
  };
  const press = (event) => {
    const leap = Math.ceil((until - since) / 20);
    const by = {
      ArrowLeft: -1,
      ArrowDown: -1,
      ArrowRight: 1,
      ArrowUp: 1,
      PageDown: -leap,
      PageUp: leap,
      Home: -Infinity,
      End: Infinity,
    }[event.key];
    if (!by || event.altKey) return;
    event.preventDefault();
    go(at + by);
  };
  return html`
    <div class="chart">
      <div
        class="plot strip"
        data-strip
        role="slider"
        tabindex="0"
        aria-label="Moment"
        aria-valuemin=${Math.floor(since)}
        aria-valuemax=${Math.ceil(until)}
        aria-valuenow=${at}
        aria-valuetext=${dateTime(at)}
        onPointerDown=${grab}
        onPointerMove=${dragged == null ? null : move}
        onLostPointerCapture=${drop}
        onKeyDown=${press}
      >
        ${drawn}
        <${Cursor} share=${dragged ?? share(at)} />
      </div>
      <${Axis} since=${since} until=${until}>
        ${dragged == null ? "Drag, click, or use the arrow keys" : html`<b>${dateTime(momentAt(dragged))}</b>`}
      <//>
      <${AsTable} lanes=${lanes} since=${since} step=${step} />
    </div>
  `;
}
