// One job: its tasks, what failed, its course, its files and what it used.

import { capital, count, duration, number, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { Chart, runningTotal } from "../parts/chart.js";
import { removeJob } from "../parts/job-removal.js";
import { controlJobs, editJob, JOB_CONTROL, retryJobs, setReaders, toggleKeeping } from "../parts/job-actions.js";
import { jobTitle, reasonOf } from "../parts/job-columns.js";
import { Asked, Calls, Details, Vitals } from "../parts/job-facts.js";
import { graphTitle, JobGraph } from "../parts/job-graph.js";
import { Ports } from "../parts/job-ports.js";
import { FEW_TASKS, TaskList, TaskMap, TaskRows } from "../parts/job-tasks.js";
import { Card, Command, hostLink, loaded, Notice, Page, taskLink, Warnings } from "../parts/layout.js";
import { JobOrigin } from "../parts/origin.js";
import { outageNotice } from "../parts/outage.js";
import { JobFiles, JobLeftFiles } from "../parts/result-files.js";
import { Reuse } from "../parts/reuse.js";
import { doneTasks, FAILED, failedTasks, shownState, State, wordOf } from "../parts/state.js";
import { submitLike } from "../parts/submit.js";
import { Sweep } from "../parts/sweep.js";
import { Table } from "../parts/table.js";
import { TaskWork } from "../parts/task-work.js";

/** Nobody pages through the table of a larger sweep to find a task, so such a sweep also has the map. */
const PAGED_TASKS = 100;

const EXAMPLES = [
  { title: "Task", cell: ({ task }) => taskLink(task) },
  { title: "Argument", class: "fill", cell: (row) => html`<code>${row.named_argument || row.argument || "–"}</code>` },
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
      <${Table} label="Tasks with this failure" columns=${EXAMPLES} rows=${examples} />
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
    <${Card} title="Failures" command=${ctl("show", job.id, "--report", "failures")}>
      ${loaded(useView(`/v1/jobs/${job.id}/failures`), show)}
    <//>
  `;
}

function Timeline({ job }) {
  const show = ({ since, step_s: step, waiting, running, succeeded, failed }) => {
    // The masters give means over each bin, but part of a task would only puzzle.
    const lanes = [
      { label: "Waiting", tone: "idle", values: waiting.map(Math.ceil) },
      { label: "Running", tone: "busy", values: running.map(Math.ceil) },
      { label: "Succeeded", tone: "good", values: runningTotal(succeeded), top: job.tasks.total, isTotal: true },
      { label: "Failed attempts", tone: "bad", values: runningTotal(failed), top: job.tasks.total, isTotal: true },
    ];
    return html`<${Chart} lanes=${lanes.slice(0, failed.some(Boolean) ? 4 : 3)} since=${since} step=${step} />`;
  };
  return html`
    <${Card} title="Timeline" command=${ctl("show", job.id, "--report", "timeline")}>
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
      { name: "GPU busy", ...usage.gpu_busy_s, format: duration },
      {
        name: "GPU memory",
        ...usage.peak_gpu_memory_bytes,
        format: size,
        asked: usage.gpu_memory_bytes && size(usage.gpu_memory_bytes),
      },
    ];
    return html`
      <${Table}
        label="Measured use"
        columns=${USE}
        rows=${rows.filter((row) => row.max)}
        empty="Nothing was measured."
      />
      ${measured < usage.run_s?.count && html`<p class="note">CPU and memory were measured for ${count(measured, "task")}.</p>`}
    `;
  };
  return html`
    <${Card} title="Measured use" command=${ctl("show", job.id, "--report", "usage")}>
      ${loaded(useView(`/v1/jobs/${job.id}/usage`), show)}
    <//>
  `;
}

/** Offers the retry with a higher limit that the master advises. */
function Remedy({ job }) {
  const suggested = job.advice?.[0]?.retry_with;
  if (!suggested) return null;
  const action = retryJobs([job.id], { job, suggested });
  return html`<${ActionButton} primary action=${action}>Retry with more ${suggested.timeout ? "time" : "memory"}<//>`;
}

const Callout = ({ text, children, ...look }) => html`
  <${Notice} ...${look}>
    <div class="callout"><p class="clamp">${capital(text)}</p>${children}</div>
  <//>
`;

const isMostlyGood = ({ state, tasks, calls }) => FAILED.includes(state) && !calls && tasks.succeeded > tasks.total / 2;

function Badge({ job }) {
  if (!isMostlyGood(job)) return html`<${State} state=${shownState(job)} />`;
  return html`<${State} state="mostly_good">${number(job.tasks.succeeded)} of ${number(job.tasks.total)} succeeded<//>`;
}

/** How a job has failed, and what helps. A job of which most tasks have succeeded says that first. */
function Failure({ job }) {
  const { succeeded, total } = job.tasks;
  const canRetry = job.actions.includes("retry");
  const summary = total > 1 && !job.calls ? `${number(succeeded)} of ${count(total, "task")} succeeded. ` : "";
  // The output of a single task follows right below, so its last lines are not repeated here.
  const stderr = total > 1 && !isMostlyGood(job) && job.failure?.stderr;
  const advice = ({ purpose, command }) => html`<div class="row">${capital(purpose)}: <${Command} text=${command} /></div>`;
  return html`
    <${Notice} tone=${isMostlyGood(job) ? "warn" : "bad"}>
      <div class="failure">
        <p class="clamp"><b>${summary || reasonOf(job)}</b>${summary && reasonOf(job)}</p>
        ${stderr && html`<pre>${stderr}</pre>`}
        ${job.advice?.map(advice)}
        <div class="row">${canRetry && html`<${Remedy} job=${job} />`}</div>
      </div>
    <//>
  `;
}

/** Why the job waits or has failed, and what can be done about it. */
function Verdict({ job }) {
  if (FAILED.includes(job.state) && job.reason) return html`<${Failure} job=${job} />`;
  if (job.state === "succeeded" && job.reason) return html`<${Callout} tone="idle" text=${reasonOf(job)} />`;
  const text = job.verdict || job.reason;
  if (!text && !job.tasks.queued) return null;
  const look = job.never_starts ? { tone: "bad" } : { tone: "idle", icon: job.state === "cancelled" ? "stop" : "clock" };
  return html`
    <${Callout} ...${look} text=${text || "Some tasks wait."}>
      ${job.tasks.queued > 0 && html`<a class="button" href=${href(`/jobs/${job.id}/why`)}>Why does it wait?</a>`}
    <//>
  `;
}

function OnlyTask({ job, query }) {
  const task = useView(`/v1/jobs/${job.id}/tasks`, { limit: FEW_TASKS }).data?.tasks[0];
  // The verdict has only the last line of a traceback, or of what an installer said.
  const error = task?.error.trim().includes("\n") && html`<${Card} title="Error"><pre>${task.error}</pre><//>`;
  return [error, task?.attempt > 0 && html`<${TaskWork} job=${job} task=${task} query=${query} />`];
}

function Actions({ job }) {
  const control = (verb) => (verb === "retry" ? retryJobs([job.id], { job }) : controlJobs(verb, [job.id]));
  const offers = [
    ["set", editJob, "Edit"],
    ["again", submitLike, "Run again"],
    ...Object.keys(JOB_CONTROL).map((verb) => [verb, () => control(verb), capital(verb)]),
    ["readers", setReaders, "Readers"],
    ["keep", toggleKeeping],
    ["remove", removeJob],
  ];
  return offers
    .filter(([name]) => job.actions.includes(name))
    .map(([name, actionOf, text]) => html`<${ActionButton} key=${name} action=${actionOf(job)}>${text}<//>`);
}

const NotReader = ({ job, me }) => html`
  <${Callout} tone="idle" icon="lock" text="To read this job's command, output and results, ask its user to run:">
    <${Command} text=${ctl("set", job.id, "--readers", [...job.readers, me.name].join(","))} />
  <//>
`;

function Body({ job, query, me }) {
  const kept = me.mayRead(job) && !job.archived;
  const running = useView(job.tasks.running > 0 && `/v1/jobs/${job.id}/tasks`, { state: "running", limit: 100 }).data;
  const outages = (running?.tasks ?? []).map((task) => task.outage).filter(Boolean);
  const single = job.tasks.total === 1;
  const hasFailures = failedTasks(job.tasks) > 0 && !(single && kept);
  const large = job.tasks.total > FEW_TASKS;
  // Of the only task of an archived job, just what a sweep shows is left.
  const isSweep = me.mayRead(job) && (!single || job.archived) && Boolean(job.progress);
  const sweep = isSweep && html`<${Sweep} key="sweep" jobs=${[job]} query=${query} />`;
  const files = kept && !single && html`<${JobFiles} key="files" job=${job} query=${query} />`;
  // A few failures should not push the results of all other tasks out of sight.
  const leading = isMostlyGood(job) && (sweep || files);
  return html`
    ${leading}
    <${Verdict} job=${job} />
    ${outages.slice(0, 3).map(outageNotice)}
    <${Warnings} warnings=${job.warnings} />
    ${job.archived &&
    html`
      <${Notice} tone="idle" icon="record">
        This job is from the archive: its output and results are no longer kept.
      <//>
    `}
    ${job.removed && html`<${Notice} tone="idle" icon="record">Its files, results and checkpoints were removed.<//>`}
    ${me.submits && !me.mayRead(job) && !job.archived && html`<${NotReader} job=${job} me=${me} />`}
    <${Vitals} job=${job} />
    <${Calls} job=${job} />
    <${Reuse} job=${job} />
    <${Ports} job=${job} />
    ${(job.after?.length > 0 || job.dependents?.length > 0) && html`<${JobGraph} job=${job} />`}
    ${job.tasks.total > (isSweep ? PAGED_TASKS : FEW_TASKS) && html`<${TaskMap} job=${job} query=${query} />`}
    ${kept && single && html`<${OnlyTask} job=${job} query=${query} />`}
    ${leading !== sweep && sweep}
    <div class="columns">
      <div class="stack">
        ${me.mayRead(job) && hasFailures && html`<${Failures} job=${job} />`}
        ${!isSweep && html`<${large ? TaskList : TaskRows} job=${job} query=${query} />`}
        ${(single || isSweep) && html`<${Asked} job=${job} />`}
        ${job.started_at && doneTasks(job.tasks) > 0 && html`<${Usage} job=${job} />`}
      </div>
      <div class="stack">
        <${Details} job=${job} />
        ${!single && !isSweep && html`<${Asked} job=${job} />`}
        ${large && html`<${Timeline} job=${job} />`}
      </div>
    </div>
    ${leading !== files && files}
    ${kept && !single && !job.removed && html`<${JobLeftFiles} job=${job} query=${query} />`}
    ${me.mayRead(job) && html`<${JobOrigin} job=${job} />`}
  `;
}

export default function Job({ id, query, me }) {
  const view = useView(`/v1/jobs/${id}`);
  const job = view.data;
  const head = job && {
    title: `Job ${job.id} · ${jobTitle(job)}`,
    badge: html`<${Badge} job=${job} />`,
    actions: html`<${Actions} job=${job} />`,
  };
  const above = [["Jobs", "/jobs"], ...(job?.graph ? [[graphTitle(job.graph), `/jobs/${job.id}/graph`]] : [])];
  return html`
    <${Page} title="Job ${id}" above=${above} ...${head}>
      ${loaded(view, () => html`<${Body} key=${job.id} job=${job} query=${query} me=${me} />`)}
    <//>
  `;
}
