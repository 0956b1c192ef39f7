// Finding jobs, and comparing or changing any number of them at once.

import { capital, number, sum } from "../core/format.js";
import { html, useLayoutEffect, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { href, setQuery } from "../core/router.js";
import { searchCommand } from "../parts/job-actions.js";
import { JOB } from "../parts/job-columns.js";
import { NONE, Selection, tickColumn } from "../parts/job-selection.js";
import { Card, loaded, Notes, Page } from "../parts/layout.js";
import { MomentField } from "../parts/moment-field.js";
import { FAILED, RUNNING, statesOf, WAITING } from "../parts/state.js";
import { Choice, Filter, offsetOf, Pager, Table, useSettled } from "../parts/table.js";

const GROUPS = {
  Running: RUNNING,
  Waiting: WAITING,
  Failed: FAILED,
  Succeeded: ["succeeded"],
  Cancelled: statesOf("withdrawn"),
};
const FILTERS = ["name", "user", "tag", "graph", "group", "host"];
const SEARCH = ["q", "state", "ended_since", "until", ...FILTERS];

function Filters({ query, me, states = {} }) {
  const option = ([text, among]) => [among.join(), `${text} ${number(sum(among.map((state) => states[state] ?? 0)))}`];
  const archive = (event) => setQuery({ archive: event.target.checked ? 1 : null, offset: null });
  const user = me.name || me.login;
  const isMine = query.user === user;
  const mine = () => setQuery({ user: isMine ? null : user, offset: null });
  // Jobs of earlier days are mostly in the archive.
  const resets = { archive: 1, offset: null };
  // A phone shows the rarer filters only on request, or if the address has one of them.
  const [unfolded, unfold] = useState([...FILTERS, "archive", "ended_since", "until"].some((name) => query[name]));
  const rare = unfolded ? "row" : "row minor";
  return html`
    <div class="row" role="search">
      <${Filter} name="q" label="Search jobs" wide />
      ${user && html`<button class="toggle" aria-pressed=${isMine} onClick=${mine}>Mine</button>`}
      <button class="phone-only" aria-expanded=${unfolded} onClick=${() => unfold(!unfolded)}>Filters</button>
      <div class=${rare}>
        ${FILTERS.map((name) => html`<${Filter} name=${name} label=${capital(name)} />`)}
        <label class="row">
          <input type="checkbox" checked=${Boolean(query.archive)} onChange=${archive} />
          Include the archive
        </label>
      </div>
    </div>
    <div class="row apart job-states">
      <${Choice} name="state" label="State" options=${[["", "All"], ...Object.entries(GROUPS).map(option)]} />
      <div class=${rare}>
        <${MomentField} label="From" name="ended_since" day="00:00:00" resets=${resets} />
        <${MomentField} label="To" name="until" day="23:59:59" resets=${resets} />
      </div>
    </div>
  `;
}

const BY_FILE = html`<a class="button" href=${href("/origin")}>Find by file</a>`;

export default function Jobs({ query, me }) {
  const search = Object.fromEntries(SEARCH.map((name) => [name, query[name]]));
  const listed = { ...search, archive: query.archive, sort: query.sort };
  const wanted = { ...listed, offset: offsetOf() };
  const asked = useSettled(wanted);
  const view = useView("/v1/search/jobs", asked);
  // Until the answer to a new filter has come, the rows are those of the former one.
  const isStale = view.pending || JSON.stringify(asked) !== JSON.stringify(wanted);
  const [selection, select] = useState(NONE);
  useLayoutEffect(() => select(NONE), [JSON.stringify(search)]);
  const empty = Object.values(search).some(Boolean)
    ? html`
        No job matches.
        <a href=${href("/jobs")}>Clear the filters</a>
      `
    : query.archive ? "No jobs yet." : "No recent jobs.";
  const show = ({ jobs, total, notes }) => {
    const selectable = jobs.filter((job) => job.actions.length > 0);
    const ticks = selectable.length > 0 && tickColumn(selectable, selection, !isStale && select);
    const columns = [
      ticks,
      JOB.name,
      JOB.state,
      JOB.user,
      { ...JOB.tasks, class: "minor" },
      (query.sort?.endsWith("priority") || jobs.some((job) => job.priority)) && JOB.priority,
      JOB.submitted,
      JOB.ended,
      JOB.ran,
    ];
    return html`
      <${Table} label="Jobs" columns=${columns} rows=${jobs} rowKey="id" sort=${query.sort ?? "-id"} empty=${empty} />
      <${Pager} total=${total} />
      <${Notes} notes=${notes} />
    `;
  };
  return html`
    <${Page} title="Jobs" command=${searchCommand(listed)} actions=${me.submits && BY_FILE}>
      <${Selection} selection=${selection} select=${select} all=${{ ...view.data, search }} />
      <${Card}>
        <${Filters} query=${query} me=${me} states=${view.data?.states} />
        ${loaded(view, show)}
      <//>
    <//>
  `;
}
