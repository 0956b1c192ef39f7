// What tasks report and use over time: one task alone, or those of a sweep side by side.

import { useFetched } from "../core/api.js";
import { figure, NOTHING, number, size } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { ctl, flags } from "../core/text.js";
import { Card, Facts, loaded, Notes, taskLink } from "./layout.js";
import { LOOKS, Plot, Swatch } from "./plot.js";
import { FINAL, Reported, State } from "./state.js";
import { offsetOf, Pager, Table } from "./table.js";

/** Returns the curves of some tasks. Their hosts are asked again only while one of the tasks may still change. */
function useCurves(job, tasks) {
  const route = tasks.length > 0 && `/v1/jobs/${job.id}/curves`;
  const query = { tasks: tasks.map(({ index }) => index).sort().join() };
  const ended = tasks.every(({ state }) => FINAL.includes(state));
  const watched = useView(!ended && route, query);
  const fetched = useFetched(ended && route, query, job.finished_at);
  return watched.data ?? fetched.data ?? { tasks: [], missing: [] };
}

const unanswered = (hosts) => hosts.map((host) => `Host ${host} does not answer, so curves may be missing.`);

/** Tasks choose the names, so one may be `constructor`. */
const named = (values, name) => (Object.hasOwn(values, name) ? values[name] : undefined);

function reportedPlots(tasks, lookOf, lit) {
  const names = new Set(tasks.flatMap(({ curves }) => Object.keys(curves)));
  names.delete("progress"); // It has its bar.
  return [...names].map((name) => {
    const lines = tasks.map(({ task, curves }) => ({ name: task, look: lookOf(task), points: named(curves, name) }));
    return html`<${Plot} key=${name} title=${name} lines=${lines} lit=${lit} />`;
  });
}

export function TaskCurves({ job, task }) {
  const { tasks, missing } = useCurves(job, [task]);
  const { curves = {}, cpus = [], memory_bytes: memory = [] } = tasks[0] ?? {};
  const reported = reportedPlots(tasks, () => 0);
  // The masters keep the last values, also when the curves are gone with their host. And no curve shows a NaN.
  const undrawn = Object.entries(task.progress?.values ?? {})
    .filter(([name, value]) => value == null || !named(curves, name)?.length)
    .map(([name, value]) => [name, `The last value is ${figure(value)}`]);
  if (![reported, memory, undrawn, missing].some((some) => some.length)) return null;
  const use = (title, points, look, format, limit) => html`
    <${Plot} title=${title} lines=${[{ name: task.id, look, points }]} format=${format} limit=${limit} fromZero />
  `;
  return html`
    <${Card} title="Metrics">
      <div class="curves">
        ${reported} ${use("CPUs", cpus, 2, number, job.asked?.cpus)}
        ${use("Memory", memory, 3, size, task.memory_bytes ?? job.asked?.memory_bytes)}
      </div>
      ${undrawn.length > 0 && html`<${Facts} facts=${Object.fromEntries(undrawn)} />`}
      <${Notes} notes=${unanswered(missing)} />
    <//>
  `;
}

function valueColumn(name) {
  if (name === "progress")
    return { title: "Progress", sort: name, cell: (row) => html`<${Reported} ...${row} />` };
  const cell = ({ progress }) => {
    const value = named(progress.values, name);
    return value === undefined ? NOTHING : figure(value);
  };
  return { title: name, sort: name, class: "figure", cell };
}

/** The curves are those of the rows on the table's page, so sorting by a number shows the best tasks. */
export function Sweep({ job, query }) {
  const sort = query.sort ?? "index";
  const view = useView(`/v1/jobs/${job.id}/progress`, { sort, offset: offsetOf(), limit: LOOKS });
  const rows = view.data?.tasks ?? [];
  const curves = useCurves(job, rows);
  const [lit, light] = useState(null);
  // Not by the row's place: a task should keep its look when it overtakes another.
  const byIndex = rows.toSorted((one, other) => one.index - other.index).map(({ task }) => task);
  const lookOf = (task) => byIndex.indexOf(task);
  const show = ({ names, total }) => {
    const columns = [
      { title: "Task", sort: "index", cell: ({ task }) => html`<${Swatch} look=${lookOf(task)} />${taskLink(task)}` },
      { title: "State", cell: ({ state }) => html`<${State} state=${state} />` },
      rows.some((row) => row.argument) && { title: "Argument", cell: (row) => html`<code>${row.argument}</code>` },
      ...names.map(valueColumn),
    ];
    const listed = curves.tasks.filter(({ task }) => byIndex.includes(task));
    return html`
      <div class="curves">${reportedPlots(listed, lookOf, lit)}</div>
      <${Notes} notes=${unanswered(curves.missing)} />
      <${Table}
        label="Reported numbers"
        columns=${columns}
        rows=${rows}
        rowKey="task"
        sort=${sort}
        onPoint=${(row) => light(row?.task)}
      />
      <${Pager} total=${total} rows=${LOOKS} />
    `;
  };
  const command = ctl("show", job.id, flags({ sort: query.sort }));
  return html`<${Card} title="Metrics" command=${command}>${loaded(view, show)}<//>`;
}
