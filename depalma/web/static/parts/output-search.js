// Searching the output of a task. Its host does the searching, a stretch at a time.

import { parseLine } from "../core/ansi.js";
import { get } from "../core/api.js";
import { count, percent } from "../core/format.js";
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

export function Hits({ route, source, wanted, open }) {
  const [{ hits, next, size_bytes, error }, setFound] = useState({ hits: [], next: 0 });
  const searching = next != null && hits.length < ENOUGH_HITS && !error;
  useEffect(() => {
    if (!searching) return;
    get(`${route}/search`, { ...source, q: wanted, offset: next }).then(
      (found) => setFound({ ...found, hits: [...hits, ...found.hits] }),
      (error) => setFound({ hits, error }),
    );
  }, [searching, next]);
  const hit = ([offset, text]) => html`
    <button class="plain" data-hit onClick=${() => open(offset)}>${drawPieces(parseLine(text).pieces, wanted)}</button>
  `;
  return html`
    <div class="row">
      <p class="note" role="status">
        ${count(hits.length, "line")} found
        ${next != null && `, ${percent((100 * next) / (size_bytes || 1))} searched`}${searching && "…"}
      </p>
      ${next != null && !searching &&
      html`<button onClick=${() => setFound({ hits: [], next, size_bytes })}>Search further</button>`}
    </div>
    ${hits.length > 0 && html`<div class="output hits">${hits.map(hit)}</div>`}
    <${Problem} error=${error} />
  `;
}
