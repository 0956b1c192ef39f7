// Finds the task that has made a file of this computer, and shows the steps behind it.

import { get } from "../core/api.js";
import { count, number, size } from "../core/format.js";
import { html, useEffect, useState } from "../core/html.js";
import { ctl } from "../core/text.js";
import { Card, Empty, loaded, Notice, Page, taskLink } from "../parts/layout.js";
import { MAX_STEPS, Steps } from "../parts/origin.js";

/** A browser computes a digest only of bytes that are in memory all at once. */
const MAX_BYTES = 1024 ** 3;
const MAX_OTHERS = 10;

async function sha256Of(file) {
  if (!crypto.subtle) throw new Error("Over plain HTTP a browser cannot compute the digest of a file. Use the command above.");
  if (file.size > MAX_BYTES) throw new Error(`The file has more than ${size(MAX_BYTES)}. Use the command above.`);
  const digest = await crypto.subtle.digest("SHA-256", await file.arrayBuffer());
  return Array.from(new Uint8Array(digest), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Asks until the file is found, or the masters say that no job has it. */
function useOrigin(file) {
  const [view, setView] = useState({});
  useEffect(() => {
    let isWanted = Boolean(file);
    const search = async (sha256) => {
      while (isWanted) {
        const data = await get("/v1/origin", { sha256, limit: MAX_STEPS });
        if (isWanted) setView({ data });
        if (data.matches.length) return;
      }
    };
    setView({});
    if (file) sha256Of(file).then(search).catch((error) => isWanted && setView({ error }));
    return () => (isWanted = false);
  }, [file]);
  return view;
}

function found({ steps, matches: [made, ...others], match_count: total, unsearched }) {
  if (!made) return html`<${Empty}>${count(unsearched, "task")} left to search…<//>`;
  const link = ({ job, task, path }) => html`<span><code>${path}</code> of task ${taskLink(`${job}.${task}`)}</span>`;
  const more = total - 1 > MAX_OTHERS && `and ${number(total - 1 - MAX_OTHERS)} more`;
  return html`
    <p role="status">The file is ${link(made)}.</p>
    ${others.length > 0 && html`<p class="names">Other tasks have the same bytes: ${others.slice(0, MAX_OTHERS).map(link)}${more}</p>`}
    ${unsearched > 0 && html`<${Notice}>${count(unsearched, "task")} could not be searched yet, and may have it too.<//>`}
    <${Steps} steps=${steps} />
  `;
}

export default function Origin() {
  const [file, choose] = useState(null);
  const view = useOrigin(file);
  const about = "A file is found by its bytes, whatever it is called now. Only its digest leaves this computer.";
  return html`
    <${Page} title="How a file was made" about=${about} above=${[["Jobs", "/jobs"]]} command=${ctl("origin", file?.name ?? "FILE")}>
      <${Card}>
        <label class="row">File <input type="file" onChange=${({ target }) => choose(target.files[0])} /></label>
        ${file && loaded(view, found)}
      <//>
    <//>
  `;
}
