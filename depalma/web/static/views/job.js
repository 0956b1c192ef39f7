// One job: its tasks, what failed, its course, its files and what it used.

import { capital, count, duration, number, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { checkpointFact } from "../parts/checkpoint.js";
import { Chart, perSecond } from "../parts/chart.js";
import { editJob, JOB_CONTROL, controlJobs } from "../parts/job-actions.js";
import { elapsed, jobTitle } from "../parts/job-columns.js";
import { TaskList, TaskMap } from "../parts/job-tasks.js";
import { Card, Facts, hostLink, loaded, momentLink, Notice, Page, tags, taskLink } from "../parts/layout.js";
import { outageNotice } from "../parts/outage.js";
import { Output } from "../parts/output.js";
import { FINAL, State, wordOf } from "../parts/state.js";
import { Onward, Table } from "../parts/table.js";

const EXAMPLES = [
  { title: "Task", cell: ({ task }) => taskLink(task, { stream: "stderr" }) },
  { title: "Argument", class: "fill", cell: ({ argument }) => html`<code>${argument || "–"}</code>` },
  { title: "Host", cell: ({ host }) => hostLink(host) },
];

const countsByHost = (hosts) => Object.entries(hosts).map(([name, tasks]) => `${name} (${number(tasks)})`).join(", ");

function Failures({ job }) {
  const group = ({ id, message, state, count: tasks, hosts, error, examples }) => html`
    <li key=${id}>
      <div class="row apart">
        <code class="clamp"><b>${message}</b></code>
        <${State} state=${state}>${number(tasks)} ${wordOf(state)}<//>
      </div>
      ${tasks > examples.length && html`<p class="note">On ${countsByHost(hosts)}. For example:</p>`}
      <${Table} label="Tasks that failed so" columns=${EXAMPLES} rows=${examples} />
      ${!error.split("\n").every((line) => message.includes(line)) &&
      html`
        <details>
          <summary>The whole error</summary>
          <pre>${error}</pre>
        </details>
      `}
    </li>
  `;
  const show = ({ groups, other }) => html`
    <ul class="list">
      ${groups.map(group)}
    </ul>
    ${other > 0 && html`<p class="note">And ${count(other, "task")} with other messages.</p>`}
  `;
  return html`
    <${Card} title="Failures" command=${ctl("report", "failures", job.id)}>
      ${loaded(useView(`/v1/jobs/${job.id}/failures`), show)}
    <//>
  `;
}

function Timeline({ job }) {
  const show = ({ since, step_s: step, waiting, running, started, failed }) => {
    const lanes = [
      { label: "Waiting", tone: "idle", values: waiting },
      { label: "Started per second", tone: "good", values: perSecond(started, step) },
      { label: "Running", tone: "busy", values: running },
      { label: "Failed", tone: "bad", values: failed },
    ];
    const telling = job.tasks.total === 1 ? [lanes[0], lanes[2]] : lanes.slice(0, failed.some(Boolean) ? 4 : 3);
    return html`<${Chart} lanes=${telling} since=${since} step=${step} />`;
  };
  return html`
    <${Card} title="Timeline" command=${ctl("report", "timeline", job.id)}>
      ${loaded(useView(`/v1/jobs/${job.id}/timeline`, { bins: 80 }), show)}
    <//>
  `;
}

const USE = [
  { title: "Per task", class: "muted", cell: ({ name }) => name },
  { title: "Mean", class: "figure", cell: ({ mean, format }) => format(mean) },
  {
    title: "Most",
    class: "figure",
    cell: ({ max, max_task, format }) => html`<a href=${href(`/tasks/${max_task}`)}>${format(max)}</a>`,
  },
  { title: "Asked for", class: "figure muted", cell: ({ asked }) => asked || "–" },
];

function Usage({ job }) {
  const show = (usage) => {
    const measured = usage.cpu_s?.count;
    const rows = [
      { name: "Run time", ...usage.run_s, format: duration, asked: usage.timeout_s && duration(usage.timeout_s) },
      { name: "CPU time", ...usage.cpu_s, format: duration, asked: count(usage.cpus, "CPU") },
      {
        name: "Memory",
        ...usage.peak_memory_bytes,
        format: size,
        asked: usage.memory_bytes && size(usage.memory_bytes),
      },
    ];
    return html`
      <${Table}
        label="Measured use"
        columns=${USE}
        rows=${rows.filter((row) => row.max)}
        empty="Known when a task has ended."
      />
      ${measured < usage.run_s?.count && html`<p class="note">CPU and memory are of ${count(measured, "task")}.</p>`}
    `;
  };
  return html`
    <${Card} title="Measured use" command=${ctl("report", "usage", job.id)}>
      ${loaded(useView(`/v1/jobs/${job.id}/usage`), show)}
    <//>
  `;
}

function Files({ job, query }) {
  const { data } = useView(`/v1/jobs/${job.id}/files`, { after: query.files, limit: 5 });
  if (!data || !(data.tasks.length || query.files)) return null;
  const columns = [
    { title: "Of task", cell: ({ task }) => taskLink(task) },
    { title: "Packed size", class: "figure", cell: (row) => size(row.size_bytes) },
  ];
  return html`
    <${Card} title="Result files" command=${ctl("result", job.id, "--output", "results")}>
      <${Table} label="Result files" columns=${columns} rows=${data.tasks} />
      <${Onward} name="files" next=${data.more ? data.tasks.at(-1)?.index : null} />
    <//>
  `;
}

function Details({ job }) {
  const facts = {
    [capital(job.kind)]: html`<code>${job.command}</code>`,
    User:
      job.submitted_by && job.submitted_by !== job.user ? `${job.user}, submitted by ${job.submitted_by}` : job.user,
    Submitted: momentLink(job.submitted_at),
    Waited: elapsed(job.submitted_at, job.started_at ?? job.finished_at),
    "Run time": job.started_at && elapsed(job.started_at, job.finished_at),
    "Exit code": job.exit_code?.toString(),
    [job.tasks.total === 1 ? "Checkpoint" : "First task's checkpoint"]: checkpointFact(job),
    Priority: job.priority,
    Group: job.group,
    Tags: tags(job.tags),
    Code: job.code_index > 0 && html`<a href=${href(`/code/${job.code_index}`)}>Entry ${job.code_index}</a>`,
    Open: job.open && "Tasks may be added",
  };
  return html`<${Card} title="Details" command=${ctl("show", job.id)}><${Facts} facts=${facts} /><//>`;
}

function OnlyOutput({ job, query }) {
  const task = useView(`/v1/jobs/${job.id}/tasks`, { limit: 10 }).data?.tasks[0];
  return (
    task?.attempt > 0 && html`<${Output} task=${task} query=${query} />`
  );
}

function Actions({ job, me }) {
  // A held job counts as running while its last tasks run; only its waiting tasks tell.
  const map = useView(job.tasks.running > 0 && job.tasks.queued > 0 && `/v1/jobs/${job.id}/map`).data;
  const held = job.state === "held" || Boolean(map?.states.held);
  const verbs = Object.keys(JOB_CONTROL).filter((verb) => me.mayControl(job) && JOB_CONTROL[verb].fits({ ...job, held }));
  return [
    job.tasks.queued > 0 &&
      html`
        <a class="button ${job.tasks.running ? "" : "primary"}" href=${href(`/jobs/${job.id}/why`)}>
          Why does it wait?
        </a>
      `,
    me.mayControl(job) && !FINAL.includes(job.state) && html`<${ActionButton} action=${editJob(job)}>Edit<//>`,
    verbs.map((verb) => html`<${ActionButton} key=${verb} action=${controlJobs(verb, [job.id])}>${capital(verb)}<//>`),
  ];
}

function Body({ job, query, me }) {
  const kept = me.mayRead(job) && !job.archived;
  const running = useView(job.tasks.running > 0 && `/v1/jobs/${job.id}/tasks`, { state: "running", limit: 100 }).data;
  const outages = (running?.tasks ?? []).map((task) => task.outage).filter(Boolean);
  return html`
    ${outages.slice(0, 3).map(outageNotice)}
    ${job.archived &&
    html`
      <${Notice} tone="idle" icon="record">
        This job is from the archive: its output and results are no longer kept.
      <//>
    `}
    ${job.tasks.total > 1
      ? html`<${TaskMap} job=${job} query=${query} />`
      : kept && html`<${OnlyOutput} job=${job} query=${query} />`}
    <div class="columns">
      <div class="stack">
        ${me.mayRead(job) && job.tasks.failed + job.tasks.lost > 0 && html`<${Failures} job=${job} />`}
        <${Timeline} job=${job} />
        <${TaskList} job=${job} query=${query} />
      </div>
      <div class="stack">
        <${Details} job=${job} />
        <${Usage} job=${job} />
        ${kept && html`<${Files} job=${job} query=${query} />`}
      </div>
    </div>
  `;
}

export default function Job({ id, query, me }) {
  const view = useView(`/v1/jobs/${id}`);
  const job = view.data;
  const head = job && {
    title: `Job ${job.id} · ${jobTitle(job)}`,
    badge: html`<${State} state=${job.state} />`,
    about: capital(job.reason),
    actions: html`<${Actions} job=${job} me=${me} />`,
  };
  return html`
    <${Page} title="Job ${id}" above=${[["Jobs", "/jobs"]]} ...${head}>
      ${loaded(view, () => html`<${Body} job=${job} query=${query} me=${me} />`)}
    <//>
  `;
}
