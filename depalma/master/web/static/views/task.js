// One task: its output, its attempts, its files.

import { useFetched } from "../core/api.js";
import { duration, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { checkpointFact, CheckpointFiles } from "../parts/checkpoint.js";
import { gpuUseText } from "../parts/gpu-use.js";
import { pruneTask } from "../parts/job-actions.js";
import { elapsed } from "../parts/job-columns.js";
import { Card, Facts, hostLink, loaded, momentLink, Notice, Page, taskLink, Warnings, when } from "../parts/layout.js";
import { outageNotice } from "../parts/outage.js";
import { Reuse } from "../parts/reuse.js";
import { iconOf, Reported, RUNNING, State, statesOf, WAITING } from "../parts/state.js";
import { submitLike } from "../parts/submit.js";
import { PagedTable } from "../parts/table.js";
import { TaskWork } from "../parts/task-work.js";

function Attempts({ task }) {
  const columns = [
    {
      title: "Output of",
      cell: ({ number }) => html`<a href=${href(`/tasks/${task.id}`, { attempt: number })}>Attempt ${number}</a>`,
    },
    { title: "State", cell: ({ state }) => html`<${State} state=${state} />` },
    { title: "Host", cell: ({ host }) => hostLink(host) },
    { title: "Run time", class: "figure minor", cell: (one) => elapsed(one.started_at, one.finished_at) },
    { title: "Reason", class: "prose muted", cell: ({ reason }) => html`<span class="clamp">${reason}</span>` },
  ];
  const empty = task.reused_from ? "It did not have to run." : "No attempt yet.";
  return html`
    <${Card} title="Attempts">
      <${PagedTable} label="Attempts" stacked columns=${columns} rows=${task.attempts} empty=${empty} />
    <//>
  `;
}

function Details({ task, readable }) {
  const given = useFetched(readable && `/v1/tasks/${task.id}/argument`).data;
  const argument = given?.named_argument || given?.argument;
  const facts = {
    Argument: argument && html`<code>${argument}</code>`,
    Progress: task.progress?.fraction != null && html`<${Reported} ...${task} />`,
    Host: task.host && hostLink(task.host),
    Started: task.started_at && momentLink(task.started_at),
    Ended: task.finished_at && when(task.finished_at),
    "Exit code": task.exit_code?.toString(),
    Signal: task.signal,
    "CPU time": task.cpu_s != null && duration(task.cpu_s),
    "Peak memory": task.peak_memory_bytes && size(task.peak_memory_bytes),
    "Memory limit": task.memory_bytes && size(task.memory_bytes),
    Checkpoint: checkpointFact(task),
    GPUs: task.gpus.join(", "),
    "GPU model": [...new Set(task.gpu_models)].join(", "),
    "GPU use": task.gpu_use && gpuUseText(task.gpu_use),
    "GPU busy": task.gpu_busy_s != null && duration(task.gpu_busy_s),
    "GPU memory": task.peak_gpu_memory_bytes && `${size(task.peak_gpu_memory_bytes)} at most`,
    Code: task.code_index > 0 && html`<a href=${href(`/code/${task.code_index}`)}>Entry ${task.code_index}</a>`,
  };
  return html`<${Card} title="Details"><${Facts} facts=${facts} /><//>`;
}

/** The `error` of a task that has succeeded or was cut short is only a remark. */
function errorLook(state) {
  if (statesOf("cut_short").includes(state)) return { tone: "idle", icon: iconOf(state) };
  return { tone: state === "succeeded" ? "idle" : "bad" };
}

export default function Task({ id, query, me }) {
  const [jobId] = id.split(".");
  const view = useView(`/v1/tasks/${id}`);
  const job = useView(`/v1/jobs/${jobId}`).data;
  const readable = job && me.mayRead(job);
  const show = (task) => html`
    ${task.error && html`<${Notice} ...${errorLook(task.state)}><pre>${task.error}</pre><//>`}
    ${task.reused_from &&
    html`<${Notice} tone="idle" icon="check">This task has reused the result of task ${taskLink(task.reused_from)}.<//>`}
    ${task.outage && outageNotice(task.outage)}
    <${Warnings} warnings=${task.warnings} />
    ${WAITING.includes(task.state) &&
    html`
      <${Notice} tone="idle" icon="clock">
        This task waits. <a href=${href(`/jobs/${jobId}/why`)}>Why?</a>
      <//>
    `}
    ${job && !readable && html`<${Notice} tone="idle" icon="lock">You may not read the output of this job.<//>`}
    <${Reuse} job=${job} task=${task} />
    ${readable && html`<${task.attempt > 0 ? TaskWork : CheckpointFiles} job=${job} task=${task} query=${query} />`}
    <div class="columns">
      <${Attempts} task=${task} />
      <${Details} task=${task} readable=${readable} />
    </div>
  `;
  const isOneOfMany = job?.asked && job.tasks.total > 1 && !job.asked.gang && !job.asked.hosts;
  const canRunAlone = view.data && isOneOfMany && job.actions.includes("again_task");
  const canPrune = RUNNING.includes(view.data?.state) && job?.actions.includes("prune_task");
  const above = [
    ["Jobs", "/jobs"],
    [`${jobId} ${job?.name ?? ""}`, `/jobs/${jobId}`],
  ];
  return html`
    <${Page}
      title="Task ${id}"
      above=${above}
      badge=${view.data && html`<${State} state=${view.data.state} />`}
      command=${ctl("why", id)}
      actions=${[
        canPrune && html`<${ActionButton} action=${pruneTask(id)}>Prune<//>`,
        canRunAlone && html`<${ActionButton} action=${submitLike(job, view.data)}>Run again<//>`,
      ]}
    >
      ${loaded(view, show)}
    <//>
  `;
}
