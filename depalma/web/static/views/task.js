// One task: its output, its attempts, its files.

import { request, saveFile, useFetched } from "../core/api.js";
import { duration, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href, withQuery } from "../core/router.js";
import { ctl } from "../core/text.js";
import { perform } from "../parts/actions.js";
import { checkpointFact } from "../parts/checkpoint.js";
import { Icon } from "../parts/icon.js";
import { elapsed } from "../parts/job-columns.js";
import { Card, Facts, hostLink, loaded, momentLink, Notice, Page, when } from "../parts/layout.js";
import { outageNotice } from "../parts/outage.js";
import { Output } from "../parts/output.js";
import { State, WAITING } from "../parts/state.js";
import { PagedTable } from "../parts/table.js";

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
  return html`
    <${Card} title="Attempts">
      <${PagedTable} label="Attempts" stacked columns=${columns} rows=${task.attempts} empty="No attempt yet." />
    <//>
  `;
}

function Files({ task }) {
  const view = useFetched(`/v1/tasks/${task.id}/files`, {}, task.attempt);
  const save = async (name) => {
    const { content } = await request("GET", withQuery(`/v1/tasks/${task.id}/file`, { name }));
    saveFile(name.split("/").at(-1), [content]);
  };
  const columns = [
    { title: "File", class: "fill", cell: ({ name }) => name },
    { title: "Size", class: "figure", cell: (file) => size(file.size_bytes) },
    {
      title: "Get",
      cell: ({ name }) => html`
        <button aria-label="Download ${name}" onClick=${() => perform(() => save(name))}>
          <${Icon} name="download" />
        </button>
      `,
    },
  ];
  const show = ({ files, more }) => html`
    <${PagedTable} label="Result files" name="files" columns=${columns} rows=${files} />
    ${more && html`<p class="note">There are more: the command gets them all.</p>`}
  `;
  return html`
    <${Card} title="Result files" command=${ctl("result", task.id, "--output", "results")}>${loaded(view, show)}<//>
  `;
}

function Details({ task, readable }) {
  const argument = useFetched(readable && `/v1/tasks/${task.id}/argument`).data?.argument;
  const facts = {
    Argument: argument && html`<code>${argument}</code>`,
    Host: hostLink(task.host),
    Started: task.started_at && momentLink(task.started_at),
    Ended: task.finished_at && when(task.finished_at),
    "Exit code": task.exit_code?.toString(),
    Signal: task.signal,
    "CPU time": task.cpu_s != null && duration(task.cpu_s),
    "Peak memory": task.peak_memory_bytes && size(task.peak_memory_bytes),
    "Memory limit": task.memory_bytes && size(task.memory_bytes),
    Checkpoint: checkpointFact(task),
    GPUs: task.gpus.join(", "),
    Code: task.code_index > 0 && html`<a href=${href(`/code/${task.code_index}`)}>Entry ${task.code_index}</a>`,
  };
  return html`<${Card} title="Details"><${Facts} facts=${facts} /><//>`;
}

export default function Task({ id, query, me }) {
  const [jobId] = id.split(".");
  const view = useView(`/v1/tasks/${id}`);
  const job = useView(`/v1/jobs/${jobId}`).data;
  const readable = job && me.mayRead(job);
  const show = (task) => html`
    ${task.error && html`<${Notice} tone=${task.state === "succeeded" ? "idle" : "bad"}><pre>${task.error}</pre><//>`}
    ${task.outage && outageNotice(task.outage)}
    ${WAITING.includes(task.state) &&
    html`
      <${Notice} tone="idle" icon="clock">
        This task waits. <a href=${href(`/jobs/${jobId}/why`)}>Why?</a>
      <//>
    `}
    ${job && !readable && html`<${Notice} tone="idle" icon="lock">You may not read the output of this job.<//>`}
    ${readable && task.attempt > 0 && html`<${Output} task=${task} query=${query} />`}
    <div class="columns">
      <div class="stack">
        <${Attempts} task=${task} />
        ${readable && task.outputs && html`<${Files} task=${task} />`}
      </div>
      <${Details} task=${task} readable=${readable} />
    </div>
  `;
  const above = [
    ["Jobs", "/jobs"],
    [`${jobId} ${job?.name ?? ""}`, `/jobs/${jobId}`],
  ];
  return html`
    <${Page}
      title="Task ${id}"
      above=${above}
      badge=${view.data && html`<${State} state=${view.data.state} />`}
      command=${ctl("explain", id)}
    >
      ${loaded(view, show)}
    <//>
  `;
}
