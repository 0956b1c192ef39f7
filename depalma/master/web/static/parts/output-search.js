// Searching the output of a task. Its host does the searching, a stretch at a time.

import { parseLine } from "../core/ansi.js";
import { get } from "../core/api.js";
import { count, percentDone } from "../core/format.js";
import { html, useEffect, useState } from "../core/html.js";
import { Problem } from "./layout.js";

const ENOUGH_HITS = 100;

/** Returns the pieces of a line in their colours, with the wanted text marked. */
export function drawPieces(pieces, wanted) {
  const pattern = wanted && new RegExp(`(${wanted.replace(/[^\w\s]/g, "\\$&")})`, "i");
  // In stretches, since one long text would be cut.
  const draw = (part, index) => index % 2 ? html`<mark>${part}</mark>` : part.match(/.{1,4000}/gsu);
  return pieces.map(
    ({ text, classes }) => html`
      <span class=${classes || null}>${(pattern ? text.split(pattern) : [text]).map(draw)}</span>
    `,
  );
}

/** `latest` is the newest window of the output. When that has grown, the search goes on. */
export function Hits({ route, source, wanted, latest, open }) {
  const [{ hits, next, resume, size_bytes, error }, setFound] = useState({ hits: [], next: 0 });
  const offset = next ?? (latest?.size_bytes > size_bytes ? resume : null);
  const searching = offset != null && hits.length < ENOUGH_HITS && !error;
  useEffect(() => {
    if (!searching) return;
    // The last line may be unfinished, so it is searched again with what follows.
    const resume = Math.max(offset, latest?.lines.at(-1)?.[0] ?? 0);
    get(`${route}/search`, { ...source, q: wanted, offset }).then(
      (found) => {
        const size_bytes = Math.max(found.size_bytes, latest?.size_bytes ?? 0);
        setFound({ ...found, size_bytes, resume, hits: [...hits.filter(([at]) => at < offset), ...found.hits] });
      },
      (error) => setFound({ hits, error }),
    );
  }, [searching, offset, size_bytes]);
  const hit = ([offset, text]) => html`
    <button class="plain" data-hit onClick=${() => open(offset)}>${drawPieces(parseLine(text).pieces, wanted)}</button>
  `;
  return html`
    <div class="row">
      <p class="note" role="status">
        ${count(hits.length, "line")} found
        ${next != null && `, ${percentDone(next / (size_bytes || 1))} searched${searching ? "…" : ""}`}
      </p>
      ${offset != null && !searching &&
      html`<button onClick=${() => setFound({ hits: [], next: offset, size_bytes })}>Search further</button>`}
    </div>
    ${hits.length > 0 && html`<div class="output hits">${hits.map(hit)}</div>`}
    <${Problem} error=${error} />
  `;
}
