// The parameters and settings in which jobs differ, with a column for each job.

import { useAnswers } from "../core/answers.js";
import { NOTHING, number } from "../core/format.js";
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

const settingsOf = (job, jobs) => ({
  Command: html`<code>${job.command_line || job.command}</code>`,
  Tasks: number(job.tasks.total),
  User: job.user,
  "Installed code": job.code_index > 0 && `Entry ${job.code_index}`,
  ...(job.asked && askedFacts(job)),
  // The archive forgets inputs, which would look like a difference.
  ...(jobs.some(({ archived }) => archived) && { Inputs: null }),
});

/** `facts` has an object for each job. Returns a row for each name under which they do not all have the same. */
function differingRows(facts, show) {
  return [...new Set(facts.flatMap(Object.keys))]
    .map((name) => ({ name, values: facts.map((ofJob) => named(ofJob, name)) }))
    .filter(({ values }) => new Set(values.map(textOf)).size > 1)
    .map(({ name, values }) => ({ name, cells: values.map((value) => (value ? show(value) : NOTHING)) }));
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
    cell: ({ cells }) => cells[place],
  });
  const show = () => {
    const columns = [{ title: "Setting", class: "muted", cell: ({ name }) => name }, ...jobs.map(column)];
    const rows = [
      ...differingRows(answers.map(({ data }) => parameterValues(data.tasks)), valueList),
      ...differingRows(jobs.map((job) => settingsOf(job, jobs)), (value) => value),
    ];
    const notes = answers.flatMap(({ data }) => data.notes);
    if (answers.some(({ data }) => data.total > READ_TASKS))
      notes.push(`The parameters are those of the first ${number(READ_TASKS)} tasks of each job.`);
    return html`
      <div class="differences">
        <${Table} label="Differences" columns=${columns} rows=${rows} empty="Their parameters and settings are the same." />
      </div>
      <${Notes} notes=${[...notes, "Environment variables and the contents of scripts and input files are not compared."]} />
    `;
  };
  return html`<${Card} title="Differences">${loaded(answers.find(({ data }) => !data) ?? answers[0], show)}<//>`;
}
