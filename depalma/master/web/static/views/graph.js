// A graph as one page: its steps, and tables with its samples as rows and its steps as columns.

import { capital, count } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { JOB, reasonOf } from "../parts/job-columns.js";
import { graphTitle } from "../parts/job-graph.js";
import { StateChoice } from "../parts/job-tasks.js";
import { Card, Empty, jobLink, loaded, Page } from "../parts/layout.js";
import { useReuseLines } from "../parts/reuse.js";
import { Counts, COUNTED, shownJobState, State } from "../parts/state.js";
import { Filter, offsetOf, Pager, Table, useSettled } from "../parts/table.js";

const STEP_ROWS = 20;
const SAMPLE_ROWS = 25;

const Reason = ({ text }) => text && html`<small class="reason note" title=${capital(text)}>${capital(text)}</small>`;

function stepCounts({ tasks, awaits_tasks: isUnknown }) {
  if (isUnknown || tasks.total === 1) return null;
  const counts = { ...tasks, ran: tasks.succeeded - tasks.reused };
  return html`<${Counts} counts=${counts} states=${["ran", "reused", ...COUNTED.filter((name) => name !== "succeeded")]} />`;
}

/** A step with a single task may be in no table of samples, so its row says why it ran or was reused. */
function StepReason({ job }) {
  const lines = useReuseLines(job.tasks.total === 1 && job.state === "succeeded", job);
  return html`<${Reason} text=${reasonOf(job) || lines.join(" ")} />`;
}

const STEPS = [
  { title: "Step", cell: (job) => jobLink(job.id, job.graph.step) },
  { title: "State", cell: (job) => html`<${State} state=${shownJobState(job)} />` },
  { title: "Tasks", class: "prose", cell: (job) => [stepCounts(job), html`<${StepReason} job=${job} />`] },
  JOB.ran,
];

function Steps({ graph }) {
  const search = { graph, archive: 1, sort: "id" };
  const show = ({ jobs, total }) => html`
    <${Table} label="Steps" columns=${STEPS} rows=${jobs} rowKey="id" stacked />
    <${Pager} total=${total} name="steps" rows=${STEP_ROWS} />
  `;
  return html`
    <${Card} title="Steps" tools=${html`<a class="button" href=${href("/jobs", search)}>In the list of jobs</a>`}>
      ${loaded(useView("/v1/search/jobs", { ...search, offset: offsetOf("steps"), limit: STEP_ROWS }), show)}
    <//>
  `;
}

function Cell({ task, outcome, reason }) {
  return html`
    <a href=${href(`/tasks/${task}`)} title="Task ${task}"><${State} state=${outcome} /></a>
    <${Reason} text=${reason} />
  `;
}

function SampleTable({ steps, jobs, total, rows }) {
  const step = (title, place) => ({
    title,
    class: "named",
    cell: ({ cells }) => cells[place] && html`<${Cell} ...${cells[place]} />`,
  });
  const columns = [{ title: count(total, "sample"), cell: (row) => html`<code>${row.sample}</code>` }, ...steps.map(step)];
  return html`
    <div class="samples" key=${jobs[0]}>
      <${Table} label="Samples of ${steps.join(", ")}" columns=${columns} rows=${rows} rowKey="sample" stacked />
    </div>
  `;
}

function Samples({ job, query }) {
  const filters = { state: query.state, q: useSettled(query.q) };
  const view = useView(`/v1/jobs/${job.id}/samples`, { ...filters, offset: offsetOf(), limit: SAMPLE_ROWS });
  const show = ({ tables, more }) => {
    const total = Math.max(0, ...tables.map((table) => table.total));
    return html`
      ${tables.filter(({ rows }) => rows.length).map(SampleTable)}
      ${!total && html`<${Empty}>${tables.length ? "No such samples." : "No step has a task for each sample."}<//>`}
      ${more && html`<p class="note">This graph is so large that some of its steps are left out.</p>`}
      <${Pager} total=${total} rows=${SAMPLE_ROWS} />
    `;
  };
  const tools = html`<div class="row"><${Filter} name="q" label="Sample" /><${StateChoice} tellsReused /></div>`;
  const state = flags({ tasks: query.state?.split(",")[0] });
  const command = ctl("show", `graph:${job.graph.first_job}`, "--report", "samples", state);
  return html`<${Card} title="Samples" tools=${tools} command=${command}>${loaded(view, show)}<//>`;
}

export default function Graph({ id, query }) {
  const view = useView(`/v1/jobs/${id}`);
  const graph = view.data?.graph;
  const show = (job) => {
    if (!graph) return html`<${Empty}>${jobLink(job.id, job.name)} is in no graph.<//>`;
    return html`<${Steps} graph=${graph.first_job} /><${Samples} job=${job} query=${query} />`;
  };
  return html`
    <${Page}
      title=${graph ? graphTitle(graph) : "Graph"}
      above=${[["Jobs", "/jobs"]]}
      command=${graph && ctl("show", `graph:${graph.first_job}`)}
    >
      ${loaded(view, show)}
    <//>
  `;
}
