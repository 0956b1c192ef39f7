// The masters: who leads, who lags, and the fail-overs and snapshots so far.

import { post } from "../core/api.js";
import { capital, count, duration, NOTHING, number } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { path } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { elapsed } from "../parts/job-columns.js";
import { Card, loaded, momentLink, Notice, Page } from "../parts/layout.js";
import { Marks } from "../parts/marks.js";
import { State } from "../parts/state.js";
import { PagedTable, Table } from "../parts/table.js";

const transfer = ({ id }) => ({
  title: `Make ${id} the leader`,
  verb: "Make leader",
  about: "The leader hands over. Running tasks go on.",
  command: () => ctl("master", "transfer", id),
  run: () => post(path`/v1/masters/${id}/transfer`),
});

function Majority({ masters }) {
  const reached = masters.filter(({ role }) => role !== "unreachable").length;
  const spare = reached - (Math.floor(masters.length / 2) + 1);
  const reach = `Reachable: ${reached} of ${count(masters.length, "master")}.`;
  if (spare < 0)
    return html`<${Notice} tone="bad">${reach} Nothing can change until a majority is back.<//>`;
  if (spare === 0)
    return html`<${Notice}>${reach} If one fails now, the cluster stops until it is back.<//>`;
  return html`
    <${Notice} tone="good" icon="check">
      ${reach} The cluster goes on if ${spare === 1 ? "one fails" : `${spare} fail`}.
    <//>
  `;
}

const ago = (seconds) => (seconds == null ? "None yet" : `${duration(Math.ceil(seconds))} ago`);
const saved = (age, problem) =>
  html`<${State} state=${problem ? "failed" : age == null ? "queued" : "succeeded"}>${ago(age)}<//>`;

const BACKUPS = [
  { title: "Master", cell: ({ id }) => html`<b>${id}</b>` },
  { title: "Every", class: "named muted", cell: ({ every_s }) => duration(every_s) },
  { title: "Saved", class: "named", cell: ({ age_s, problem }) => saved(age_s, problem) },
  {
    title: "Copied",
    class: "named",
    cell: (one) => (one.copy_to ? saved(one.copy_age_s, one.copy_problem) : "Nowhere"),
  },
  {
    title: "Note",
    class: "fill prose muted",
    cell: ({ problem, copy_problem, copy_to }) =>
      capital(problem || copy_problem || (copy_to ? `copies go to ${copy_to}` : "set backup_dir for a copy elsewhere")),
  },
];

function Backups({ masters }) {
  const rows = masters.filter(({ backup }) => backup?.every_s).map(({ id, backup }) => ({ id, ...backup }));
  return html`
    <${Card} title="Backups" command="depalmactl doctor">
      <${Table} label="Backups" stacked columns=${BACKUPS} rows=${rows} empty="No master saves any by itself." />
    <//>
  `;
}

function Members({ masters, me }) {
  const committed = masters.find(({ role }) => role === "leader")?.commit_index;
  const known = (cell) => (master) => (master.role === "unreachable" ? NOTHING : cell(master));
  const columns = [
    { title: "Master", cell: ({ id }) => html`<b>${id}</b>` },
    { title: "Role", cell: ({ role }) => html`<${State} state=${role} />` },
    { title: "Address", class: "fill minor muted", cell: ({ url }) => url },
    { title: "Term", class: "figure minor", cell: known(({ term }) => term) },
    { title: "Applied", class: "figure minor", cell: known((master) => number(master.applied_index)) },
    {
      title: "Lag",
      class: "figure",
      cell: known((master) => number(committed && Math.max(0, committed - master.applied_index))),
    },
    { title: "Last heard", class: "figure minor muted", cell: (master) => duration(master.last_contact_s) },
    { title: "Version", class: "minor muted", cell: ({ version }) => version },
    me.admin &&
      masters.length > 1 && {
        title: "Actions",
        cell: (master) => master.role === "follower" && html`<${ActionButton} action=${transfer(master)} />`,
      },
  ];
  return html`
    <${Majority} masters=${masters} />
    <${Card}><${Table} label="Masters" columns=${columns} rows=${masters} rowKey="id" /><//>
    <${Backups} masters=${masters} />
  `;
}

const TERMS = [
  { title: "Term", cell: ({ term }) => term },
  { title: "Leader", cell: ({ leader }) => leader },
  { title: "Elected", cell: ({ since }) => momentLink(since) },
  { title: "Led for", class: "figure minor", cell: ({ since, until }) => elapsed(since, until) },
  { title: "Fail-over took", class: "figure", cell: (term) => duration(term.gap_s) },
];

export default function Masters({ me }) {
  const past = ({ terms, snapshots }) => html`
    <div class="columns">
      <${Card} title="Terms and fail-overs" command="depalmactl history --kind leader.">
        <${PagedTable} label="Terms" pageRows=${20} columns=${TERMS} rows=${terms} />
      <//>
      <${Card} title="Snapshots" command="depalmactl history --kind master.snapshot"><${Marks} marks=${snapshots} /><//>
    </div>
  `;
  return html`
    <${Page} title="Masters" command="depalmactl master ls">
      ${loaded(useView("/v1/masters"), ({ masters }) => html`<${Members} masters=${masters} me=${me} />`)}
      ${loaded(useView("/v1/history/masters"), past)}
    <//>
  `;
}
