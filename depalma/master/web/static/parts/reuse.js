// Which tasks of a job with `--reuse` have taken earlier results, and why the others run.

import { useFetched } from "../core/api.js";
import { html } from "../core/html.js";
import { ctl } from "../core/text.js";
import { Card } from "./layout.js";

/** Returns the master's sentences about a job, or only about its `task`; none unless they are `wanted`. */
export function useReuseLines(wanted, job, task) {
  // The master reads files to name those that differ, so it is asked again only when the answer may be another.
  const version = task ? task.state : `${job.state} ${job.tasks.total} ${job.tasks.reused} ${job.tasks.queued > 0}`;
  const route = wanted && !job.archived && `/v1/${task ? `tasks/${task.id}` : `jobs/${job.id}`}/explain`;
  return useFetched(route, undefined, version).data?.reuse ?? [];
}

export function Reuse({ job, task }) {
  const lines = useReuseLines(job?.asked?.options.some(({ field }) => field === "reuse"), job, task);
  if (!lines.length) return null;
  return html`<${Card} title="Reuse" command=${!task && ctl("why", job.id)}>${lines.map((line) => html`<p>${line}</p>`)}<//>`;
}
