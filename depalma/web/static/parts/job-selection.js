// Ticking jobs in their list, and what can be done with the ticked ones.

import { capital, count, number } from "../core/format.js";
import { html } from "../core/html.js";
import { href } from "../core/router.js";
import { ActionButton } from "./actions.js";
import { controlFound, controlJobs, JOB_CONTROL, retryJobs } from "./job-actions.js";
import { FINAL } from "./state.js";

/** A selection is either the `jobs` of ticked rows, or all that were `found`. */
export const NONE = { jobs: [], found: null };
/** A comparison watches up to three paths for each job, and a socket may watch 200. */
export const MAX_COMPARED = 50;

const idsOf = (jobs) => jobs.map(({ id }) => id);

/** A job that has not ended may change before the click, and its row does not tell whether it is held. */
const mayApply = (verb, job) => (verb === "retry" ? JOB_CONTROL.retry.fits(job) : !FINAL.includes(job.state));

/** Of the jobs on other pages, only the counts by state are known. */
function mayApplyToFound(verb, { search, states = {} }) {
  const present = (search.state?.split(",") ?? Object.keys(states)).filter((state) => states[state]);
  return present.some((state) => (verb === "retry" ? state !== "succeeded" : !FINAL.includes(state)));
}

function CompareLink({ jobs, total }) {
  if (total > MAX_COMPARED) return html`<small>Up to ${MAX_COMPARED} jobs can be compared.</small>`;
  const ids = idsOf(jobs).sort((one, other) => one - other);
  return ids.length > 1 && html`<a class="button" href=${href("/jobs/compare", { jobs: ids.join() })}>Compare</a>`;
}

/** `all` is the answer to the `search` that the list shows. */
export function Selection({ selection: { jobs: ticked, found }, select, all, me }) {
  if (!found && !ticked.length) return null;
  const jobs = (found?.jobs ?? ticked).map((job) => all.jobs?.find(({ id }) => id === job.id) ?? job);
  const total = found?.total ?? jobs.length;
  const clear = () => select(NONE);
  const actionFor = (verb) => {
    const ids = idsOf(jobs.filter((job) => me.mayControl(job) && mayApply(verb, job)));
    const applies = ids.length > 0 || (total > jobs.length && me.submits && mayApplyToFound(verb, all));
    if (!applies) return null;
    if (found) return controlFound(verb, found, clear);
    return verb === "retry" ? retryJobs(ids, { done: clear }) : controlJobs(verb, ids, clear);
  };
  const button = (verb) => {
    const action = actionFor(verb);
    return action && html`<${ActionButton} key=${verb} action=${action}>${capital(verb)}<//>`;
  };
  return html`
    <div class="selection row apart" role="group" aria-label="Selected jobs">
      <div class="row">
        <b>${count(total, "job")} selected</b>
        ${!found && all.total > total &&
        html`<button onClick=${() => select({ jobs: [], found: all })}>Select all ${number(all.total)}</button>`}
        <button onClick=${clear}>Clear</button>
      </div>
      <div class="row"><${CompareLink} jobs=${jobs} total=${total} />${Object.keys(JOB_CONTROL).map(button)}</div>
    </div>
  `;
}

export function tickColumn(selectable, { jobs, found }, select) {
  const ticked = found ? selectable.filter(({ id }) => id <= found.newest) : jobs;
  const isAmong = (some, job) => some.some(({ id }) => id === job.id);
  const box = (label, these) => {
    const others = ticked.filter((job) => !isAmong(these, job));
    const change = (event) => select({ jobs: event.target.checked ? [...others, ...these] : others });
    const checked = these.every((job) => isAmong(ticked, job));
    return html`<input type="checkbox" aria-label=${label} checked=${checked} onChange=${change} />`;
  };
  return {
    title: [html`<span class="spoken">Selected</span>`, box("Select this page", selectable)],
    cell: (job) => isAmong(selectable, job) && box(`Select job ${job.id}`, [job]),
  };
}
