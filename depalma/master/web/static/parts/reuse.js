// Which tasks of a job with `--reuse` have taken earlier results, and why the others run.

import { useFetched } from "../core/api.js";
import { html } from "../core/html.js";
import { ctl } from "../core/text.js";
import { Card } from "./layout.js";

export function Reuse({ job }) {
  const reuses = job.asked?.options.some(({ field }) => field === "reuse") && !job.archived;
  // The master reads files to name those that differ, so it is asked again only when the answer may be another.
  const version = `${job.state} ${job.tasks.total} ${job.tasks.reused} ${job.tasks.queued > 0}`;
  const lines = useFetched(reuses && `/v1/jobs/${job.id}/explain`, undefined, version).data?.reuse ?? [];
  if (!lines.length) return null;
  return html`<${Card} title="Reuse" command=${ctl("why", job.id)}>${lines.map((line) => html`<p>${line}</p>`)}<//>`;
}
