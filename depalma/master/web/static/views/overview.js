// What runs, what waits, what failed, and which hosts are there.

import { count, number, sum } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href } from "../core/router.js";
import { Chart, runningTotal } from "../parts/chart.js";
import { HostMap, mappedHosts } from "../parts/host-map.js";
import { JOB } from "../parts/job-columns.js";
import { Card, Command, Empty, Figure, hostLink, loaded, Page } from "../parts/layout.js";
import { Marks } from "../parts/marks.js";
import { FAILED, HostState, RUNNING, WAITING } from "../parts/state.js";
import { Table } from "../parts/table.js";

const jobsIn = (states) => href("/jobs", { state: states.join() });
const total = (counts, states) => sum(states.map((state) => counts[state] ?? 0));

function Figures({ summary: { tasks, jobs, hosts, slots, used_slots, waiting_jobs } }) {
  const failed = total(jobs, FAILED);
  return html`
    <div class="tiles">
      <${Figure} label="Running tasks" icon="play" tone="busy" value=${number(tasks.running)} to=${jobsIn(RUNNING)}>
        ${`${number(used_slots)} of ${count(slots, "slot")} in use`}
      <//>
      <${Figure} label="Waiting tasks" icon="clock" value=${number(tasks.queued)} to=${href("/queue")}>
        ${`of ${count(waiting_jobs, "job")}`}
      <//>
      <${Figure}
        label="Failed jobs"
        icon="cross"
        tone=${failed ? "bad" : "idle"}
        value=${number(failed)}
        to=${jobsIn(FAILED)}
      >
        ${`${number(jobs.succeeded ?? 0)} succeeded`}
      <//>
      <${Figure} label="Hosts up" icon="host" tone="good" value=${number(hosts.up ?? 0)} to=${href("/hosts")}>
        ${`of ${count(sum(Object.values(hosts)), "host")}`}
      <//>
    </div>
  `;
}

const WAITING_TASKS = {
  title: "State",
  cell: (job) =>
    RUNNING.includes(job.state) ? `${number(job.tasks.queued)} of ${count(job.tasks.total, "task")} wait` : JOB.state.cell(job),
};

function JobLists({ summary }) {
  if (!sum(Object.values(summary.jobs))) {
    return html`
      <${Card} title="Jobs">
        <${Empty}>
          No jobs yet. Run one, and it appears here.
          <${Command} text="depalmactl run -- uname -a" />
        <//>
      <//>
    `;
  }
  // A job that has partly started is not in a state of waiting, so only the queue lists it.
  const allWaiting = summary.waiting.some(({ state }) => RUNNING.includes(state)) ? href("/queue") : jobsIn(WAITING);
  const list = (title, all, rows, columns, empty) => html`
    <${Card} title=${title} tools=${rows.length > 0 && html`<a href=${all}>All ${title.toLowerCase()}</a>`}>
      <${Table}
        label="${title} jobs"
        rows=${rows}
        rowKey="id"
        columns=${[JOB.name, JOB.user, ...columns]}
        empty=${empty}
      />
    <//>
  `;
  return [
    list("Running", jobsIn(RUNNING), summary.running, [JOB.tasks, JOB.ran], "Nothing runs."),
    list("Waiting", allWaiting, summary.waiting, [WAITING_TASKS, JOB.waited], "Nothing waits."),
    list("Failed", jobsIn(FAILED), summary.failed, [JOB.ended], "Nothing has failed."),
  ];
}

const AllHosts = () => loaded(useView("/v1/host-map"), (map) => html`<${HostMap} hosts=${mappedHosts(map)} />`);

const TROUBLED = [
  { title: "Host", cell: (host) => hostLink(host.name) },
  { title: "State", cell: (host) => html`<${HostState} host=${host} />` },
  { title: "Reason", class: "fill muted", cell: (host) => html`<span title=${host.reason}>${host.reason}</span>` },
];

const Troubled = ({ hosts }) =>
  hosts.length > 0 &&
  html`
    <${Card} title="Hosts in trouble" command="depalmactl doctor">
      <${Table} label="Hosts in trouble" columns=${TROUBLED} rows=${hosts} rowKey="name" />
    <//>
  `;

const Activity = () =>
  loaded(useView("/v1/history", { last_s: 900, bins: 240 }), ({ running, finished, since, step_s, peaks }) => {
    if (![...running, ...finished].some(Boolean)) return html`<${Empty}>Nothing ran in the last 15 minutes.<//>`;
    const first = Math.max(0, running.findIndex((value) => value != null));
    // Without the last bin: it is not full yet, and would look like a drop.
    const lanes = [
      { label: "Running tasks", tone: "busy", values: running.slice(first, -1).map((mean) => mean && Math.ceil(mean)), peak: peaks.running },
      { label: "Finished tasks", tone: "good", values: runningTotal(finished.slice(first, -1)), isTotal: true },
    ];
    return html`<${Chart} lanes=${lanes} since=${since + first * step_s} step=${step_s} />`;
  });

const Events = () =>
  loaded(useView("/v1/history/marks?limit=5&without=master.snapshot"), ({ marks }) => html`<${Marks} marks=${marks} />`);

export default function Overview() {
  const view = useView("/v1/summary");
  const summary = view.data;
  const cluster = summary && html`<span class="tag">${summary.cluster}</span>`;
  return html`
    <${Page} title="Overview" badge=${cluster} command="depalmactl top">
      ${loaded(view, () => html`<${Figures} summary=${summary} />`)}
      <div class="columns" hidden=${!summary}>
        <div class="stack">
          ${summary && html`<${JobLists} summary=${summary} /><${Troubled} hosts=${summary.troubled} />`}
        </div>
        <div class="stack">
          <${Card} title="Hosts" tools=${html`<a href=${href("/hosts")}>All hosts</a>`}><${AllHosts} /><//>
          <${Card} title="Activity" tools=${html`<a href=${href("/time")}>Cluster history</a>`}><${Activity} /><//>
          <${Card} title="Events" command="depalmactl events --cluster"><${Events} /><//>
        </div>
      </div>
    <//>
  `;
}
