// Ticking jobs in their list, and what can be done with the ticked ones.

import { post } from "../core/api.js";
import { capital, count, number } from "../core/format.js";
import { html, useEffect, useState } from "../core/html.js";
import { href } from "../core/router.js";
import { ActionButton } from "./actions.js";
import { controlFound, controlJobs, JOB_CONTROL, retryJobs } from "./job-actions.js";
import { removeJobs } from "./job-removal.js";

/** A selection is either the `jobs` of ticked rows, or all that were `found` but for the ids in `without`. */
export const NONE = { jobs: [], found: null, without: [] };
/** A comparison watches up to three paths for each job, and a socket may watch 200. */
export const MAX_COMPARED = 50;

const idsOf = (jobs) => jobs.map(({ id }) => id);

/** Returns the verbs whose dry runs change a job which was `found`. It asks anew when the `rows` allow other verbs. */
function useVerbsOfFound(found, without, rows = []) {
  const [known, setKnown] = useState({});
  useEffect(() => {
    if (!found) return;
    let wanted = true;
    const dryRun = (action) => post("/v1/jobs/bulk?dry_run=1", { action, search: found.search, newest: found.newest, without });
    const ifPossible = (verb) => dryRun(verb).then(({ jobs }) => (jobs.length ? [verb] : []), () => []);
    const done = (verbs) => wanted && setKnown({ found, verbs: verbs.flat() });
    Promise.all(Object.keys(JOB_CONTROL).map(ifPossible)).then(done);
    return () => (wanted = false);
  }, [found, without, [...new Set(rows.flatMap((job) => job.actions))].sort().join()]);
  return known.found === found && found ? known.verbs : [];
}

function CompareLink({ jobs, total }) {
  if (total > MAX_COMPARED) return html`<small>Up to ${MAX_COMPARED} jobs can be compared.</small>`;
  const ids = idsOf(jobs).sort((one, other) => one - other);
  return ids.length > 1 && html`<a class="button" href=${href("/jobs/compare", { jobs: ids.join() })}>Compare</a>`;
}

/** `all` is the answer to the `search` that the list shows. */
export function Selection({ selection: { jobs: ticked, found, without }, select, all }) {
  const verbsOfFound = useVerbsOfFound(found, without, all.jobs);
  if (!found && !ticked.length) return null;
  const jobs = found?.jobs.filter(({ id }) => !without.includes(id)) ?? ticked;
  const total = found ? found.total - without.length : jobs.length;
  // Nothing is done to a ticked job whose row has left the list, or is on another page. It can still be compared.
  const shown = (all.jobs ?? []).filter(({ id }) => idsOf(ticked).includes(id));
  const unseen = found ? 0 : total - shown.length;
  const clear = () => select(NONE);
  const actionFor = (verb) => {
    if (found) return verbsOfFound.includes(verb) && controlFound(verb, found, without, clear);
    const able = shown.filter((job) => job.actions.includes(verb)).sort((one, other) => one.id - other.id);
    const ids = idsOf(able);
    if (!ids.length) return null;
    if (verb === "remove") return removeJobs(able, clear);
    return verb === "retry" ? retryJobs(ids, { done: clear }) : controlJobs(verb, ids, clear);
  };
  const button = (verb) => {
    const action = actionFor(verb);
    return action && html`<${ActionButton} key=${verb} action=${action}>${verb === "remove" ? null : capital(verb)}<//>`;
  };
  return html`
    <div class="selection row apart" role="group" aria-label="Selected jobs">
      <div class="row">
        <b>${count(total, "job")} selected</b>
        ${unseen > 0 && html`<small>Actions leave out ${number(unseen)} not in this list.</small>`}
        ${!found && all.total > total &&
        html`<button onClick=${() => select({ ...NONE, found: all })}>Select all ${number(all.total)}</button>`}
        <button onClick=${clear}>Clear</button>
      </div>
      <div class="row">
        <${CompareLink} jobs=${jobs} total=${total} />${[...Object.keys(JOB_CONTROL), "remove"].map(button)}
      </div>
    </div>
  `;
}

/** Without `select`, nothing can be ticked. */
export function tickColumn(selectable, { jobs, found, without }, select) {
  const ticked = found ? selectable.filter(({ id }) => id <= found.newest && !without.includes(id)) : jobs;
  const isAmong = (some, job) => some.some(({ id }) => id === job.id);
  const box = (label, these) => {
    const others = ticked.filter((job) => !isAmong(these, job));
    const change = ({ target: { checked } }) => {
      if (!found) return select({ ...NONE, jobs: checked ? [...others, ...these] : others });
      const ids = idsOf(these).filter((id) => id <= found.newest);
      const left = [...without.filter((id) => !ids.includes(id)), ...(checked ? [] : ids)];
      select(left.length < found.total ? { ...NONE, found, without: left } : NONE);
    };
    const checked = these.every((job) => isAmong(ticked, job));
    return html`<input type="checkbox" aria-label=${label} checked=${checked} disabled=${!select} onChange=${change} />`;
  };
  return {
    title: [html`<span class="spoken">Selected</span>`, box("Select this page", selectable)],
    cell: (job) => isAmong(selectable, job) && box(`Select job ${job.id}`, [job]),
  };
}
