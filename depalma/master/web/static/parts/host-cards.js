// What the views of a host and of one's own workstation share.

import { useFetched } from "../core/api.js";
import { capital, count, NOTHING, number, percent, size } from "../core/format.js";
import { html } from "../core/html.js";
import { now, useView } from "../core/live.js";
import { ctl } from "../core/text.js";
import { Chart } from "./chart.js";
import { elapsed } from "./job-columns.js";
import { Card, Empty, jobLink, loaded, Notice, taskLink } from "./layout.js";
import { State } from "./state.js";
import { Choice, PagedTable } from "./table.js";

const COLUMNS = [
  { title: "Task", cell: (task) => taskLink(task.id) },
  { title: "Job", class: "fill", cell: (task) => jobLink(task.job, task.name) },
  { title: "User", class: "muted", cell: (task) => task.user },
  { title: "State", class: "minor", cell: (task) => html`<${State} state=${task.state} />` },
  {
    title: "Asked for",
    class: "minor muted",
    cell: (task) => count(task.cpus, "CPU") + (task.memory_bytes ? `, ${size(task.memory_bytes)}` : ""),
  },
  { title: "Run time", class: "figure muted", cell: (task) => elapsed(task.started_at) },
];

/** Returns the text of a figure of the host's load, if that is known. */
export const ifMeasured = (host, text) =>
  host.load.memory_total_bytes && !["down", "lost"].includes(host.state) ? text : NOTHING;

/** The reason of the host's state, unless `HostProblems` tells it. */
export const reasonOf = ({ reason, problems, failed_check }) =>
  problems?.length && failed_check ? "It gets no new tasks until it is well." : capital(reason);

export const HostProblems = ({ host: { problems = [] } }) =>
  problems.map(({ check, text }) => html`<${Notice}><span class="tag">${check}</span> ${capital(text)}<//>`);

export function HostTasks({ name, title }) {
  const show = ({ tasks, total }) => html`
    <${PagedTable}
      label=${title}
      columns=${COLUMNS}
      rows=${tasks}
      rowKey="id"
      pageRows=${20}
      empty="Nothing runs here."
    />
    ${total > tasks.length && html`<p class="note">The first ${tasks.length} of ${number(total)}.</p>`}
  `;
  return html`
    <${Card} title=${title} command=${ctl("host", "tasks", name)}>
      ${loaded(useView(`/v1/hosts/${name}/tasks`), show)}
    <//>
  `;
}

function loadChart(host, history) {
  if (!history?.points.length)
    return html`
      <${Empty}>${history ? "Nothing is measured yet." : "The host does not answer; it keeps these figures itself."}<//>
    `;
  const { points, step_s: step } = history;
  const bin = (point) => Math.round((point.at - points[0].at) / step);
  const lane = (label, tone, key) => {
    const values = Array(bin(points.at(-1)) + 1).fill(null);
    for (const point of points) values[bin(point)] = point.mean[key];
    return { label, tone, values, top: 100, format: percent };
  };
  const lanes = [
    lane("CPU of tasks", "busy", "tasks_cpu_percent"),
    lane("CPU of everything else", "owner", "foreign_cpu_percent"),
    lane("Memory", "good", "memory_percent"),
  ];
  if (host.load.gpus.length) lanes.push(lane("GPUs", "warn", "gpu_busy_percent"));
  return html`<${Chart} lanes=${lanes} since=${points[0].at} step=${step} />`;
}

export function HostLoad({ host, history = "5m" }) {
  // The answer is some 50 KB, so it is not read more often than this.
  const view = useFetched("/v1/load", { host: host.name, history }, Math.floor(now() / 20));
  const span = html`
    <${Choice}
      name="history"
      label="Time span"
      fallback="5m"
      options=${[
        ["5m", "5 minutes"],
        ["1h", "1 hour"],
      ]}
    />
  `;
  return html`
    <${Card} title="Load" tools=${span} command=${ctl("load", host.name, "--history", history)}>
      ${loaded(view, ({ hosts }) => loadChart(host, hosts[0]?.history))}
    <//>
  `;
}
