// The columns that tables of jobs choose from.

import { duration, NOTHING } from "../core/format.js";
import { html } from "../core/html.js";
import { now, paused, status } from "../core/live.js";
import { href } from "../core/router.js";
import { useStore } from "../core/store.js";
import { jobLink, tags, when } from "./layout.js";
import { Progress, State } from "./state.js";

function Elapsed({ since }) {
  useStore(useStore(paused) ? paused : status); // the status comes once a second
  return duration(Math.floor(now() - since));
}

/** The time between two moments; without the second, it counts on. */
export function elapsed(since, until) {
  if (!since) return NOTHING;
  return until ? duration(until - since) : html`<${Elapsed} since=${since} />`;
}

export const jobTitle = (job) => job.name || job.command.slice(0, 200);

export const JOB = {
  name: {
    title: "Job",
    sort: "name",
    class: "fill",
    cell: (job) => html`<span data-job=${job.id}>${jobLink(job.id, jobTitle(job))}${tags(job.tags)}</span>`,
  },
  state: { title: "State", sort: "state", cell: (job) => html`<${State} state=${job.state} />` },
  user: { title: "User", sort: "user", class: "minor muted", cell: (job) => job.user },
  tasks: { title: "Tasks done", sort: "tasks", cell: (job) => html`<${Progress} tasks=${job.tasks} />` },
  priority: { title: "Priority", sort: "priority", class: "figure minor muted", cell: (job) => job.priority },
  submitted: { title: "Submitted", sort: "id", class: "figure minor muted", cell: (job) => when(job.submitted_at) },
  ended: { title: "Ended", sort: "finished", class: "figure minor muted", cell: (job) => when(job.finished_at) },
  ran: { title: "Run time", class: "figure minor muted", cell: (job) => elapsed(job.started_at, job.finished_at) },
  waited: { title: "Waited", class: "figure minor muted", cell: (job) => elapsed(job.submitted_at, job.started_at) },
  why: {
    title: "Reason",
    cell: (job) => html`<a href=${href(`/jobs/${job.id}/why`)} aria-label="Why does job ${job.id} wait?">Why?</a>`,
  },
};
