// The columns that tables of jobs choose from.

import { capital, duration, NOTHING, number } from "../core/format.js";
import { html } from "../core/html.js";
import { now, paused, status } from "../core/live.js";
import { href } from "../core/router.js";
import { useStore } from "../core/store.js";
import { jobLink, tags, when } from "./layout.js";
import { FAILED, Progress, shownState, State, WAITING } from "./state.js";

/** Returns the time, and draws the component again every second. */
export function useNow() {
  useStore(useStore(paused) ? paused : status); // the status comes once a second
  return now();
}

const Elapsed = ({ since }) => duration(Math.floor(useNow() - since));

/** The time between two moments; without the second, it counts on. */
export function elapsed(since, until) {
  if (!since) return NOTHING;
  return until ? duration(until - since) : html`<${Elapsed} since=${since} />`;
}

/** The run time of a job leaves out the time in which none of its tasks ran, such as the wait for a retry. */
export const runTime = (job) =>
  elapsed(job.started_at && job.started_at + (job.paused_s ?? 0), job.finished_at ?? job.paused_since);

export const jobTitle = (job) => job.name || job.command.slice(0, 200);

export const reasonOf = (job) => capital(job.reason.replace(/^(task \S+) timed_out/, "$1 timed out"));

/** Why a job waits or has failed, as the second line of its row. */
function reasonLine(job) {
  const reason = reasonOf(job);
  if (FAILED.includes(job.state)) return html`<small class="reason" title=${reason}>${reason}</small>`;
  const { reused, total } = job.tasks;
  if (reused && job.finished_at) return html`<small class="reason note">${reused < total ? `${number(reused)} reused` : "Reused"}</small>`;
  if (!WAITING.includes(job.state)) return null;
  const why = href(`/jobs/${job.id}/why`);
  return html`<a class="reason note" href=${why} title=${reason}>${reason || "Waits for room on a host"}</a>`;
}

export const JOB = {
  name: {
    title: "Job",
    sort: "name",
    class: "fill",
    cell: (job) => html`
      <span data-job=${job.id}>${jobLink(job.id, jobTitle(job))}${tags(job.tags)}</span>
      ${reasonLine(job)}
    `,
  },
  state: { title: "State", sort: "state", cell: (job) => html`<${State} state=${shownState(job)} />` },
  user: { title: "User", sort: "user", class: "minor muted", cell: (job) => job.user },
  tasks: { title: "Progress", sort: "tasks", cell: (job) => html`<${Progress} job=${job} />` },
  priority: { title: "Priority", sort: "priority", class: "figure minor muted", cell: (job) => job.priority },
  submitted: { title: "Submitted", sort: "id", class: "figure minor muted", cell: (job) => when(job.submitted_at) },
  ended: { title: "Ended", sort: "finished", class: "figure minor muted", cell: (job) => when(job.finished_at) },
  ran: { title: "Run time", class: "figure minor muted", cell: runTime },
  // A job that went back to the queue has waited since then.
  waited: { title: "Waited", class: "figure minor muted", cell: (job) => elapsed(job.paused_since ?? job.submitted_at) },
};
