// The newest checkpoint of a job or a task, as one fact of its details.

import { size } from "../core/format.js";
import { html } from "../core/html.js";
import { elapsed } from "./job-columns.js";

export function checkpointFact({ checkpoint, finished_at }) {
  if (!checkpoint) return null;
  const { version, size_bytes, committed_at, resumes_from, is_last_state, warnings = [] } = checkpoint;
  const fallback = resumes_from !== version && `. Attempts kept failing from it, so version ${resumes_from} is used.`;
  const early = is_last_state === false && Boolean(finished_at) && ", committed before the end of the task";
  const doubts = warnings.map((warning) => `; ${warning}`).join("");
  return html`Version ${version}, ${size(size_bytes)}, ${elapsed(committed_at, null)} old${early}${doubts}${fallback}`;
}
