// The kept versions of the checkpoint of a job or a task, as one fact of its details.

import { size } from "../core/format.js";
import { html } from "../core/html.js";
import { elapsed } from "./job-columns.js";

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
