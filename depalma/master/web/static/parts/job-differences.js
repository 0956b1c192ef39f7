// The parameters and settings in which jobs differ, with a column for each job.

import { useAnswers } from "../core/answers.js";
import { exactDuration, exactSize, NOTHING, number } from "../core/format.js";
import { html } from "../core/html.js";
import { named } from "./curves.js";
import { askedFacts } from "./job-facts.js";
import { Card, jobLink, loaded, Notes } from "./layout.js";
import { Swatch } from "./plot.js";
import { lookOfJob } from "./sweep.js";
import { Table } from "./table.js";

/** The parameters of a job are collected from this many of its tasks. */
const READ_TASKS = 1000;
const LISTED_VALUES = 8;
const EXACT = { size: exactSize, duration: exactDuration };

const namesIn = (objects) => [...new Set(objects.flatMap(Object.keys))];

/** Returns the text of what a template has made. */
function textOf(content) {
  if (Array.isArray(content)) return content.map(textOf).join(" ");
  return content?.props ? textOf(content.props.children) : String(content || "");
}

/** Returns the values that each parameter takes in these tasks, in rising order. */
function parameterValues(tasks) {
  const byName = Map.groupBy(tasks.flatMap(({ parameters }) => Object.entries(parameters)), ([name]) => name);
  const sorted = (pairs) => [...new Set(pairs.map(([, value]) => value))].sort().sort((one, other) => one - other || 0);
  return Object.fromEntries([...byName].map(([name, pairs]) => [name, sorted(pairs)]));
}

function valueList(values) {
  const text = values.length > LISTED_VALUES ? `${values[0]} … ${values.at(-1)}` : values.join(", ");
  return html`<code>${text}</code>${values.length > LISTED_VALUES && ` (${number(values.length)} values)`}`;
}

/** Returns the first of the texts in `own` that some of the `lists` lack, one below the other. */
function notInAll(own, lists) {
  const sets = lists.map((list) => new Set(list));
  const some = own.filter((text) => !sets.every((set) => set.has(text)));
  const more = some.length > LISTED_VALUES && `and ${number(some.length - LISTED_VALUES)} more`;
  return some.length > 0 && [...some.slice(0, LISTED_VALUES).map((text) => html`<div><code>${text}</code></div>`), more];
}

/** Returns how the values of these parameters are paired in the tasks. With `counted`, it matters how often. */
function combinations(tasks, names, counted) {
  const textOfTask = ({ parameters }) =>
    names.filter((name) => Object.hasOwn(parameters, name)).map((name) => `${name}=${parameters[name]}`).join(" ");
  const groups = [...Map.groupBy(tasks, textOfTask)].filter(([text]) => text);
  return groups.map(([text, { length }]) => (counted && length > 1 ? `${text} (${length} times)` : text)).sort();
}

const kindsOf = (things, keyOf) => new Set(things.map(keyOf)).size;

/** Returns the rows for the parameters of these lists of tasks. Sweeps may also pair the same values differently. */
function parameterRows(taskLists) {
  const valuesOfJobs = taskLists.map(parameterValues);
  const all = namesIn(valuesOfJobs).map((name) => ({ name, lists: valuesOfJobs.map((values) => named(values, name) ?? []) }));
  const differing = all.filter(({ lists }) => kindsOf(lists, (list) => JSON.stringify(list)) > 1);
  const rows = differing.map(({ name, lists }) => {
    const brief = lists.map((list) => list.length > 0 && valueList(list));
    const isClear = kindsOf(brief, textOf) === kindsOf(lists, (list) => JSON.stringify(list));
    const withOwn = (list, place) => [brief[place], notInAll(list, lists) && [", among them", notInAll(list, lists)]];
    return { name, cells: isClear ? brief : lists.map((list, place) => brief[place] && withOwn(list, place)) };
  });
  const shared = all.filter((row) => !differing.includes(row)).map(({ name }) => name);
  const paired = taskLists.map((tasks) => combinations(tasks, shared, !differing.length));
  const cells = paired.map((own) => notInAll(own, paired));
  return cells.some(Boolean) ? [...rows, { name: "Combinations", cells }] : rows;
}

const settingsOf = (job, jobs, formats) => ({
  Command: html`<code>${job.command_line || job.command}</code>`,
  Tasks: number(job.tasks.total),
  User: job.user,
  "Installed code": job.code_index > 0 && `Entry ${job.code_index}`,
  ...(job.asked && askedFacts(job, formats)),
  Terminal: job.asked?.terminal && "Yes", // instead of the command that attaches to it
  // The archive forgets inputs, which would look like a difference.
  ...(jobs.some(({ archived }) => archived) && { Inputs: null }),
});

/** Returns a row for each setting in which the jobs differ. Amounts are rounded only if that still tells them apart. */
function settingRows(jobs) {
  const [exact, rounded] = [EXACT, undefined].map((formats) => jobs.map((job) => settingsOf(job, jobs, formats)));
  return namesIn(exact).flatMap((name) => {
    const [cells, brief] = [exact, rounded].map((facts) => facts.map((ofJob) => named(ofJob, name)));
    const kinds = kindsOf(cells, textOf);
    return kinds > 1 ? { name, cells: kindsOf(brief, textOf) === kinds ? brief : cells } : [];
  });
}

export function Differences({ jobs }) {
  const request = ({ id, tasks }) => ({
    route: "/v1/ranking",
    query: { jobs: id, all: 1, limit: READ_TASKS },
    version: Math.min(tasks.total, READ_TASKS),
  });
  const answers = useAnswers(jobs.map(request));
  const column = (job, place) => ({
    title: html`<${Swatch} look=${lookOfJob(jobs, job.id)} />${jobLink(job.id, job.name)}`,
    class: "prose",
    cell: ({ cells }) => cells[place] || NOTHING,
  });
  const show = () => {
    const columns = [{ title: "Setting", class: "muted", cell: ({ name }) => name }, ...jobs.map(column)];
    const rows = [...parameterRows(answers.map(({ data }) => data.tasks)), ...settingRows(jobs)];
    const notes = answers.flatMap(({ data }) => data.notes);
    for (const { total, tasks } of answers.map(({ data }) => data))
      if (total > tasks.length) notes.push(`The parameters of job ${tasks[0].job} are those of its first ${number(tasks.length)} tasks.`);
    return html`
      <div class="differences">
        <${Table} label="Differences" columns=${columns} rows=${rows} empty="Their parameters and settings are the same." />
      </div>
      <${Notes} notes=${[...notes, "Environment variables and the contents of scripts and input files are not compared."]} />
    `;
  };
  return html`<${Card} title="Differences">${loaded(answers.find(({ data }) => !data) ?? answers[0], show)}<//>`;
}
