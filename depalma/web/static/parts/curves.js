// What tasks report and use over time: one task alone, or those of a sweep side by side.

import { useFetched } from "../core/api.js";
import { count, figure, NOTHING, size } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { address, setQuery } from "../core/router.js";
import { STEPS } from "../core/scale.js";
import { ctl, flags } from "../core/text.js";
import { TASK } from "./job-tasks.js";
import { Card, Facts, loaded, Notes } from "./layout.js";
import { AXES, hasAxis, LOOKS, Plot, Swatch } from "./plot.js";
import { COUNTED, Counts, FINAL, Reported } from "./state.js";
import { Choice, offsetOf, Pager, Table } from "./table.js";

/** These names are axes, so they get no chart. */
const AXIS_NAMES = ["step", "progress"];

/** Returns the curves of some tasks. Their hosts are asked again only while one of the tasks may still change. */
function useCurves(job, tasks) {
  const route = tasks.length > 0 && `/v1/jobs/${job.id}/curves`;
  const query = { tasks: tasks.map(({ index }) => index).sort().join() };
  const ended = tasks.every(({ state }) => FINAL.includes(state));
  const watched = useView(!ended && route, query);
  const fetched = useFetched(ended && route, query, tasks.map(({ attempt }) => attempt).join());
  return watched.data ?? fetched.data ?? { tasks: [], missing: [] };
}

const unanswered = (hosts) => hosts.map((host) => `Host ${host} does not answer, so curves may be missing.`);

/** Tasks choose the names, so one may be `constructor`. */
const named = (values, name) => (Object.hasOwn(values, name) ? values[name] : undefined);

/** Returns the lines of a task for a `Plot`. `pointsOf` picks one curve from a line of the API. */
function linesOf(task, look, pointsOf) {
  const all = task.lines ?? [task]; // A leader of release 0.4 joins all attempts.
  const lines = all.filter((line) => pointsOf(line)?.length);
  return lines.map((line) => ({
    name: lines.length > 1 ? `${task.task}, attempt ${line.attempts.at(-1)}` : task.task,
    task: task.task,
    look,
    dashed: line !== lines.at(-1),
    points: pointsOf(line),
  }));
}

/** A chart for each reported name, followed by the `children`. */
function Charts({ tasks, lookOf, lit, children }) {
  const names = [...new Set(tasks.flatMap(({ curves }) => Object.keys(curves)))];
  const linesFor = (name) => tasks.flatMap((task) => linesOf(task, lookOf(task.task), ({ curves }) => named(curves, name)));
  const charts = names.filter((name) => !AXIS_NAMES.includes(name)).map((title) => ({ title, lines: linesFor(title) }));
  const lines = charts.flatMap((chart) => chart.lines);
  const axes = Object.keys(AXES).filter((name) => lines.some(({ points }) => hasAxis(points, AXES[name])));
  const axis = [address.value.query.axis, "step"].find((name) => axes.includes(name)) ?? "time";
  const options = axes.map((name) => [name, AXES[name].title]);
  return html`
    <div class="row apart chart-tools">
      ${axes.length > 1 && html`<${Choice} name="axis" label="Axis" options=${options} value=${axis} resets=${[]} />`}
      ${lines.some(({ dashed }) => dashed) && html`<small>A dashed line is an attempt before a restart.</small>`}
    </div>
    <div class="curves">
      ${charts.map((chart) => html`<${Plot} key=${chart.title} ...${chart} axis=${AXES[axis]} lit=${lit} />`)}${children}
    </div>
  `;
}

function resourcePlots(job, task, curves) {
  const plot = (title, look, pointsOf, use) => {
    const lines = linesOf(curves, look, pointsOf);
    return lines.some(({ points }) => points.length > 1) && html`<${Plot} title=${title} lines=${lines} use=${use} />`;
  };
  const memory = { format: size, stepFor: STEPS.binary, limit: task.memory_bytes ?? job.asked?.memory_bytes };
  return [
    plot("CPUs", 2, (line) => line.cpus, { format: figure, limit: job.asked?.cpus }),
    plot("Memory", 3, (line) => line.memory_bytes, memory),
  ].filter(Boolean);
}

export function TaskCurves({ job, task }) {
  const { tasks, missing } = useCurves(job, [task]);
  const curves = tasks[0]?.curves ?? {};
  const drawn = Object.keys(curves).filter((name) => curves[name].length && !AXIS_NAMES.includes(name));
  const resources = tasks.flatMap((one) => resourcePlots(job, task, one));
  // The masters keep the last values, also when the curves are gone with their host. And no curve shows a NaN.
  const undrawn = Object.entries(task.progress?.values ?? {})
    .filter(([name, value]) => value == null || (AXIS_NAMES.includes(name) ? !drawn.length : !drawn.includes(name)))
    .map(([name, value]) => [name, `The last value is ${figure(value)}`]);
  if (![drawn, resources, undrawn, missing].some((some) => some.length)) return null;
  return html`
    <${Card} title="Metrics">
      <${Charts} tasks=${tasks} lookOf=${() => 0}>${resources}<//>
      ${undrawn.length > 0 && html`<${Facts} facts=${Object.fromEntries(undrawn)} />`}
      <${Notes} notes=${unanswered(missing)} />
    <//>
  `;
}

function valueColumn(name, isOnPhone) {
  const width = isOnPhone ? "" : "minor";
  if (name === "progress")
    return { title: "Progress", sort: name, class: width, cell: (row) => html`<${Reported} ...${row} />` };
  const cell = ({ progress }) => {
    const value = named(progress.values, name);
    return value === undefined ? NOTHING : figure(value);
  };
  return { title: name, sort: name, class: `figure ${width}`, cell };
}

/** A phone has room for one reported number, so the others have no heading there to sort by. */
const SortMenu = ({ names, sortedBy }) => html`
  <label class="row phone-only">
    Sort by
    <select value=${sortedBy} onChange=${({ target }) => setQuery({ sort: target.value, offset: null })}>
      <option value="index">Task</option>
      ${names.map((name) => html`<option value=${name}>${name}</option>`)}
    </select>
  </label>
`;

/** Returns the page of the table that the address asks for. */
function useSweep(job, sort) {
  const [route, page] = [`/v1/jobs/${job.id}/progress`, { sort, offset: offsetOf(), limit: LOOKS }];
  const all = useView(route, { ...page, all: 1 });
  const reported = useView(all.error && route, page); // A leader of release 0.4 refuses `all`.
  return all.error ? reported : all;
}

/** The tasks of a job that reports. The curves are those of the table's page, so sorting shows the best tasks. */
export function Sweep({ job, query }) {
  const sort = query.sort ?? "index";
  const sortedBy = sort.replace(/^-/, "");
  const view = useSweep(job, sort);
  const rows = view.data?.tasks.map((row) => ({ ...row, id: row.task })) ?? [];
  const curves = useCurves(job, rows);
  const [lit, light] = useState(null);
  // The colour does not follow the row's place, because a task should keep it when it overtakes another.
  const byIndex = rows.toSorted((one, other) => one.index - other.index).map(({ task }) => task);
  const lookOf = (task) => byIndex.indexOf(task);
  const show = ({ names: reported, total }) => {
    const names = reported.toSorted((one, other) => AXIS_NAMES.includes(one) - AXIS_NAMES.includes(other));
    const onPhone = names.includes(sortedBy) ? sortedBy : names[0];
    const argument = { title: "Argument", class: "argument", cell: (row) => html`<code>${row.argument}</code>` };
    const columns = [
      { title: "Task", sort: "index", cell: (row) => html`<${Swatch} look=${lookOf(row.id)} />${TASK.name.cell(row)}` },
      TASK.state,
      rows.some((row) => row.argument) && argument,
      ...names.map((name) => valueColumn(name, name === onPhone)),
      { ...TASK.host, class: "minor" },
      rows.some((row) => row.attempt > 1) && TASK.attempts,
      { ...TASK.ran, class: "figure minor muted" },
    ];
    const listed = curves.tasks.filter(({ task }) => byIndex.includes(task));
    return html`
      <${Charts} tasks=${listed} lookOf=${lookOf} lit=${byIndex.includes(lit) ? lit : null} />
      <${Notes} notes=${unanswered(curves.missing)} />
      <${SortMenu} names=${names} sortedBy=${sortedBy} />
      <div class="sweep">
        <${Table} label="Tasks" columns=${columns} rows=${rows} rowKey="id" sort=${sort} onPoint=${(row) => light(row?.id)} />
      </div>
      <${Pager} total=${total} rows=${LOOKS} />
    `;
  };
  const counts = html`<${Counts} counts=${job.tasks} states=${COUNTED} />`;
  const command = ctl("show", job.id, flags({ sort: query.sort }));
  return html`<${Card} title=${count(job.tasks.total, "task")} tools=${counts} command=${command}>${loaded(view, show)}<//>`;
}
