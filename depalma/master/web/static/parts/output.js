// The output of a task, a window of bytes at a time: its end while it grows, or any place that the address names.

import { parseLine } from "../core/ansi.js";
import { get, request, useFetched } from "../core/api.js";
import { number, size } from "../core/format.js";
import { html, useLayoutEffect, useMemo, useRef, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { setQuery, withQuery } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { Download } from "./download.js";
import { Card, Empty, loaded, Notes } from "./layout.js";
import { drawPieces, Hits } from "./output-search.js";
import { Choice, useSettled } from "./table.js";

const MAX_LINES = 1000;
const CONTEXT_BYTES = 1024; // before a line that a search has found
/** The parameters that name a place, and the attempt whose output that is `of`; without any, the end is followed. */
const NOWHERE = { from: null, before: null, line: null, of: null };

/** Returns the lines of a window as `{offset, text, line, isStderr}`. */
function linesOf({ lines, line, stderr }) {
  const fromStderr = new Set(stderr);
  return lines.map(([offset, text], index) => ({
    offset,
    text,
    line: line && line + index,
    isStderr: fromStderr.has(offset),
  }));
}

function shortened(part, keepEnd) {
  const { lines, line } = part;
  const extra = lines.length - MAX_LINES;
  if (extra <= 0) return part;
  if (keepEnd) return { ...part, lines: lines.slice(extra), offset: lines[extra][0], line: line && line + extra };
  return { ...part, lines: lines.slice(0, MAX_LINES), end: lines[MAX_LINES][0] };
}

function drawLines(lines, wanted, found) {
  let parsed = {};
  return lines.map(({ offset, text, line, isStderr }) => {
    parsed = parseLine(text, parsed.style);
    const look = String(offset) === found ? "found" : null;
    return html`
      <div key=${offset} class=${look} data-line=${line} data-stderr=${isStderr || null}>
        ${drawPieces(parsed.pieces, wanted)}
      </div>
    `;
  });
}

function Window({ latest, context, query, following, go }) {
  const box = useRef();
  // Scrolling up holds the lines still, so that they can be read.
  const [held, hold] = useState(null);
  const fromEnd = following || Boolean(query.before);
  const whole = (following && held) || latest;
  const part = shortened(whole, fromEnd);
  const drawn = useMemo(
    () => drawLines((context?.end === part.offset ? [context, part] : [part]).flatMap(linesOf), query.find, query.line),
    [whole, context, query.find, query.line],
  );
  useLayoutEffect(() => {
    const found = box.current?.querySelector(".found");
    box.current?.scrollTo(0, found ? found.offsetTop - 100 : fromEnd ? box.current.scrollHeight : 0);
  }, [following && whole, part.offset, context]);
  const scrolled = ({ target }) =>
    hold(following && target.scrollHeight - target.scrollTop - target.clientHeight > 30 ? whole : null);
  const toEnd = () => {
    hold(null);
    go();
    box.current?.scrollTo(0, box.current.scrollHeight);
  };
  const button = (text, possible, click) => html`
    <button aria-disabled=${!possible} onClick=${possible ? click : null}>${text}</button>
  `;
  const [earlier, later] = [part.offset > part.first, part.end < latest.size_bytes];
  if (!latest.size_bytes)
    return html`
      <${Empty}>${latest.note || (latest.ended ? "The task wrote nothing here." : "There is no output yet.")}<//>
    `;
  return html`
    <div
      class=${part.line ? "output numbered" : "output"}
      style=${{ "--digits": String(part.line + part.lines.length).length }}
      ref=${box}
      data-output
      role="group"
      aria-label="Output"
      tabindex="0"
      onScroll=${scrolled}
    >
      ${drawn}
    </div>
    <${Notes} notes=${part.note ? [part.note] : []} />
    ${earlier &&
    part.stderr?.length >= part.lines.length &&
    html`<p class="note">All of this part is from stderr. Choose stdout to see the other lines alone.</p>`}
    <div class="pager">
      <span>
        ${(earlier || later) && `From byte ${number(part.offset)} of `}${size(latest.size_bytes)}
        ${following && !latest.ended && (held ? " · held while you read" : " · following")}
        ${part.stderr?.length > 0 && " · a bar marks stderr"}
      </span>
      ${button("Start", earlier, () => go({ from: part.first }))}
      ${button("Earlier", earlier, () => go({ before: part.offset }))}
      ${button("Later", later, () => go({ from: part.end }))} ${button("End", !following || held, toEnd)}
    </div>
  `;
}

function DownloadOutput({ task, source }) {
  async function read(onBytes) {
    const { size_bytes: end, first } = await get(`/v1/tasks/${task}/output`, { ...source, limit: 1024 });
    const parts = [];
    for (let offset = first; offset < end;) {
      onBytes(offset - first);
      const { response, content } = await request("GET", withQuery(`/v1/tasks/${task}/logs`, { ...source, offset }));
      const next = Number(response.headers.get("Depalma-Next-Offset"));
      if (next - content.byteLength !== offset || next === offset)
        throw new Error("The rest of the output is no longer available.");
      parts.push(new Blob([content])); // which the browser may move to disk
      offset = next;
    }
    return parts;
  }
  const name = `${task}.${source.stream.replace("both", "output")}.txt`;
  return html`<${Download} of="attempt ${source.attempt}" name=${name} read=${read}>Download<//>`;
}

export function Output({ task, query: asked }) {
  const route = `/v1/tasks/${task.id}/output`;
  const source = { stream: asked.stream ?? "both", attempt: asked.attempt ?? task.attempt };
  // A place in the output of one attempt means nothing in that of the next.
  const query = asked.of && asked.of !== String(source.attempt) ? { ...asked, ...NOWHERE } : asked;
  const go = (place) => setQuery({ ...NOWHERE, ...(place && { of: source.attempt }), ...place });
  const following = Object.keys(NOWHERE).every((name) => !query[name]);
  const view = useView(route, { ...source, offset: query.line ?? query.from, before: query.before });
  const context = useFetched(query.line && route, { ...source, before: query.line, limit: CONTEXT_BYTES });
  const wanted = useSettled(query.find);
  const options = flags({ [source.stream]: source.stream !== "both", attempt: query.attempt, grep: wanted });
  const key = `${source.stream} ${source.attempt}`;
  const streams = html`
    <${Choice}
      name="stream"
      label="Stream"
      fallback="both"
      resets=${Object.keys(NOWHERE)}
      options=${[
        ["both", "Both"],
        ["stdout", "stdout"],
        ["stderr", "stderr"],
      ]}
    />
  `;
  const command = ctl("logs", task.id, options);
  return html`
    <${Card} title=${task.attempt > 1 ? `Output of attempt ${source.attempt}` : "Output"} command=${command}>
      <div class="row">
        ${streams}
        <input
          type="search"
          class="wide"
          data-output-search
          aria-label="Search the whole output"
          placeholder="Search the whole output"
          maxlength="200"
          value=${query.find ?? ""}
          onInput=${(event) => setQuery({ find: event.target.value })}
        />
        <${DownloadOutput} task=${task.id} source=${source} />
      </div>
      ${wanted &&
      html`
        <${Hits}
          key="${key} ${wanted}"
          route=${route}
          source=${source}
          wanted=${wanted}
          latest=${view.pending ? null : view.data}
          open=${(line) => go({ line })}
        />
      `}
      ${loaded(
        view,
        (latest) => html`
          <${Window} key=${key} latest=${latest} context=${context.data} query=${query} following=${following} go=${go} />
        `,
      )}
    <//>
  `;
}
