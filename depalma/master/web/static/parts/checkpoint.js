// The kept versions of the checkpoint of a job or a task: as one fact of its details, and with their files.

import { size } from "../core/format.js";
import { html } from "../core/html.js";
import { ctl } from "../core/text.js";
import { elapsed } from "./job-columns.js";
import { Card, Empty } from "./layout.js";
import { StoredFiles } from "./result-files.js";
import { Choice } from "./table.js";

const ORIGINS = {
  commit: "committed",
  exit: "left at an exit",
  interval: "taken at an interval",
  signal: "left when it was stopped",
  inherited: "of another job",
};

function versionLine({ version, origin, size_bytes, committed_at }) {
  return html`<div>Version ${version}, ${size(size_bytes)}, ${ORIGINS[origin]}, ${elapsed(committed_at, null)} old</div>`;
}

export function checkpointFact({ checkpoint, finished_at }) {
  if (!checkpoint) return null;
  const { version, versions, resumes_from, is_last_state, warnings } = checkpoint;
  const target = resumes_from ? `version ${resumes_from}` : "its start";
  const notes = [
    is_last_state === false && Boolean(finished_at) && `The task went on after version ${version}.`,
    resumes_from !== version && `An attempt failed from version ${version}, so the task went back to ${target}.`,
    ...warnings,
  ];
  return html`${versions.map(versionLine)}${notes.filter(Boolean).map((note) => html`<div>${note}</div>`)}`;
}

/** A task that goes on may commit every second, so none of its versions is unpacked until somebody chooses one. */
export function CheckpointFiles({ task: { id, checkpoint, finished_at }, query }) {
  if (!checkpoint) return null;
  const wanted = query.version ?? (finished_at ? String(checkpoint.version) : "");
  const chosen = checkpoint.versions.find(({ version }) => String(version) === wanted);
  const options = checkpoint.versions.map(({ version }) => [version, `Version ${version}`]);
  const command = ctl("result", id, chosen ? ["--checkpoint-version", chosen.version] : "--checkpoint");
  return html`
    <${Card} title="Checkpoint" command=${command}>
      <div class="row apart">
        <${Choice} name="version" label="Version" options=${options} value=${wanted} resets=${["saved_from"]} />
        ${chosen && html`<small>${versionLine(chosen)}</small>`}
      </div>
      ${chosen
        ? html`<${StoredFiles} key="${id} ${chosen.digest}" task=${id} checkpoint=${chosen.version} packedBytes=${chosen.size_bytes} query=${query} />`
        : html`<${Empty}>${wanted && `Version ${wanted} is not kept. `}Choose a version to see its files.<//>`}
    <//>
  `;
}
