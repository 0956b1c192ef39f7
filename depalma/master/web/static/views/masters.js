// The masters: who leads, who lags, and the fail-overs and snapshots so far.

import { capital, count, dateTime, duration, NOTHING, number, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { path } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { elapsed } from "../parts/job-columns.js";
import { Card, hostLink, jobLink, loaded, momentLink, Notice, Page, tags } from "../parts/layout.js";
import { Marks } from "../parts/marks.js";
import { Meter, State } from "../parts/state.js";
import { PagedTable, Table } from "../parts/table.js";

const transfer = ({ id }) => ({
  title: `Make ${id} the leader`,
  verb: "Make leader",
  command: () => ctl("master", "transfer", id),
  request: () => ({ path: path`/v1/masters/${id}/transfer` }),
  outcome: () => ({ message: `${id} leads now.` }),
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
    cell: ({ problem, copy_problem, gap, copy_gap, copy_to }) =>
      capital(
        problem ||
          copy_problem ||
          (gap ?? copy_gap)?.text ||
          (copy_to ? `copies go to ${copy_to}` : "set backup_dir for a copy elsewhere"),
      ),
  },
];

function Backups({ masters }) {
  const rows = masters.filter(({ backup }) => backup?.every_s).map(({ id, backup }) => ({ id, ...backup }));
  return html`
    <${Card} title="Backups" command="depalmactl doctor">
      <${Table} label="Backups" stacked columns=${BACKUPS} rows=${rows} empty="Automatic backups are off." />
    <//>
  `;
}

function shortage({ hosts, problem }) {
  if (!hosts.length) return `No connected host has it; ${problem || "see whether all hosts are up"}.`;
  return capital(problem || "another copy is being made");
}

const UNUSED_CHECKPOINTS = [
  { title: "Former task", class: "named", cell: ({ job, task, name }) => `${job}.${task} ${name}` },
  { title: "User", class: "named", cell: ({ user }) => user },
  { title: "Version", class: "figure", cell: ({ version }) => number(version) },
  { title: "Size", class: "figure", cell: (each) => size(each.size_bytes) },
  { title: "Blob", class: "fill prose muted", cell: (each) => (each.is_missing ? "not found" : each.digest || NOTHING) },
];

function Held({ until, blobs, size_bytes: bytes, absent_hosts: absent, checkpoints, is_of_former_cluster: isFormer }) {
  const rows = checkpoints.map((each, id) => ({ id, ...each }));
  const amount = `${count(blobs, "blob")} (${size(bytes)})`;
  const origin = isFormer ? "of a former cluster, unless new work evicts them" : "that the restored state does not name";
  const sentences = [
    until && `Until ${dateTime(until)}, masters and hosts hold at least ${amount} ${origin}.`,
    absent.length > 0 && `Checkpoints that are newer than the backup may be on ${absent.join(", ")}.`,
  ];
  return html`
    <p class="note">${sentences.filter(Boolean).join(" ")}</p>
    ${rows.length > 0 && html`<${Table} label="Held checkpoints" stacked columns=${UNUSED_CHECKPOINTS} rows=${rows} />`}
  `;
}

function Storage() {
  const show = ({ copies, master_bytes: used, master_budget_bytes: budget, too_few_copies: short, ...storage }) => {
    const owners = ({ id, jobs, data_sets: sets }) =>
      jobs.length || sets.length ? [tags(sets), jobs.map((job) => jobLink(job))] : html`<code>${id}</code>`;
    const columns = [
      { title: "Data set or job", class: "named", cell: owners },
      { title: "Size", class: "figure", cell: (blob) => (blob.size_bytes == null ? NOTHING : size(blob.size_bytes)) },
      { title: "Copies", class: "named", cell: (blob) => `${copies - blob.missing_copies} of ${copies}` },
      { title: "On", class: "named", cell: ({ hosts }) => html`<span class="names">${hosts.map(hostLink)}</span>` },
      { title: "Note", class: "fill prose muted", cell: shortage },
    ];
    return html`
      <${Meter} value=${used} of=${budget}>${size(used)} of ${size(budget)}<//>
      <p class="note">What does not fit on the masters is kept on ${count(copies, "host")}.</p>
      ${short.length > 0 && html`<${Table} label="Data with too few copies" stacked columns=${columns} rows=${short} />`}
      ${storage.held_after_restore && html`<${Held} ...${storage.held_after_restore} />`}
    `;
  };
  return html`<${Card} title="Stored data" command="depalmactl doctor">${loaded(useView("/v1/storage"), show)}<//>`;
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
    <${Storage} />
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
      <${Card} title="Terms and fail-overs" command="depalmactl events --cluster --kind leader.">
        <${PagedTable} label="Terms" pageRows=${20} columns=${TERMS} rows=${terms} />
      <//>
      <${Card} title="Snapshots" command="depalmactl events --cluster --kind master.snapshot">
        <${Marks} marks=${snapshots} />
      <//>
    </div>
  `;
  return html`
    <${Page} title="Masters" command="depalmactl master ls">
      ${loaded(useView("/v1/masters"), ({ masters }) => html`<${Members} masters=${masters} me=${me} />`)}
      ${loaded(useView("/v1/history/masters"), past)}
    <//>
  `;
}
