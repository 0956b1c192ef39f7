// Shows a result file. Nothing in it can run: it becomes text, or the source of an <img>, where even SVG is inert.

import { dataUrl } from "../core/api.js";
import { parseCsv } from "../core/csv.js";
import { size } from "../core/format.js";
import { html, useEffect, useMemo, useState } from "../core/html.js";
import { visible } from "../core/text.js";
import { Empty, loaded } from "./layout.js";
import { Table } from "./table.js";

const MAX_IMAGE_BYTES = 8 * 1024 * 1024;
const MAX_TEXT_BYTES = 128 * 1024;
const [MAX_ROWS, MAX_COLUMNS, MAX_LINES] = [200, 50, 1000];
const IMAGE = /\.(png|jpe?g|gif|webp|avif|bmp|svg)$/i;

export const isImage = (name) => IMAGE.test(name);

/** Returns `{image}`, `{text, cut}`, or a `{refusal}` that says why there is no preview. */
async function contentOf({ name, size_bytes, read }) {
  if (!size_bytes) return { refusal: "This file is empty." };
  if (isImage(name)) {
    if (size_bytes > MAX_IMAGE_BYTES) return { refusal: `Images over ${size(MAX_IMAGE_BYTES)} have no preview.` };
    const type = `image/${IMAGE.exec(name)[1].toLowerCase().replace("jpg", "jpeg").replace("svg", "svg+xml")}`;
    // Not a blob: URL. Opened in a tab of its own, that would have the origin of this page.
    return { image: await dataUrl(new Blob([await read(MAX_IMAGE_BYTES)], { type })) };
  }
  const text = await (await read(MAX_TEXT_BYTES)).text();
  if (text.includes("\0")) return { refusal: "This kind of file has no preview." };
  const cut = size_bytes > MAX_TEXT_BYTES;
  // Half a line would show half a number.
  return { cut, text: (cut && text.slice(0, text.lastIndexOf("\n") + 1)) || text };
}

const beginningOnly = () => html`<p class="note">This is only the beginning. Download the file to see all of it.</p>`;

/** The suffix names the separator. A file that this does not split into the columns of its heading is shown as text. */
function asTable(name, { text, cut }) {
  const [heading = [], ...rows] = parseCsv(text, /\.tsv$/i.test(name) ? "\t" : ",", MAX_ROWS + 2);
  const width = heading.length;
  if (!rows.length || rows.some((row) => row.length > width)) return asLines(name, { text, cut });
  const columns = Array.from({ length: Math.min(width, MAX_COLUMNS) }, (_, index) => ({
    title: heading[index] || `Column ${index + 1}`,
    class: rows.every((row) => !isNaN(row[index] ?? "")) ? "figure" : null,
    cell: (row) => row[index],
  }));
  return html`
    <${Table} label=${name} columns=${columns} rows=${rows.slice(0, MAX_ROWS)} />
    ${(cut || rows.length > MAX_ROWS || width > MAX_COLUMNS) && beginningOnly()}
  `;
}

function asLines(name, { text, cut }) {
  const lines = text.replace(/\r?\n$/, "").split(/\r?\n/);
  return html`
    <div class="output numbered" role="group" aria-label=${name} tabindex="0">
      ${lines.slice(0, MAX_LINES).map((line, index) => html`<div data-line=${index + 1}>${line}</div>`)}
    </div>
    ${(cut || lines.length > MAX_LINES) && beginningOnly()}
  `;
}

/** `file.read(limit)` returns a Blob. Give the preview a `key` that changes with the file. */
export function Preview({ file }) {
  const [answer, setAnswer] = useState({});
  useEffect(() => void contentOf(file).then((data) => setAnswer({ data }), (error) => setAnswer({ error })), []);
  const broken = () => setAnswer({ data: { refusal: "This file is not an image that the browser can show." } });
  const show = (content) => {
    if (content.refusal) return html`<${Empty}>${content.refusal}<//>`;
    if (content.image) return html`<img src=${content.image} alt=${visible(file.name)} onError=${broken} />`;
    return /\.[ct]sv$/i.test(file.name) ? asTable(file.name, content) : asLines(file.name, content);
  };
  return useMemo(() => html`<div class="preview">${loaded(answer, show)}</div>`, [answer]);
}
