// What tasks report and use over time.

import { useAnswers } from "../core/answers.js";
import { figure, size } from "../core/format.js";
import { html, useRef } from "../core/html.js";
import { address } from "../core/router.js";
import { STEPS } from "../core/scale.js";
import { Card, Facts, Notes } from "./layout.js";
import { AXES, GREY, hasAxis, Plot } from "./plot.js";
import { FINAL } from "./state.js";
import { Choice } from "./table.js";

/** These names are axes, so they get no chart. */
export const AXIS_NAMES = ["step", "progress"];
/** A request may name twice as many, but would then get fewer attempts of each. */
const TASKS_IN_REQUEST = 10;

/** Returns 42 for the task `42.7`. */
export const jobOf = (task) => parseInt(task);

/** The hosts are asked again only while one of a request's tasks may still change. */
function curveRequests(rows, name) {
  const requests = [];
  const sorted = rows.toSorted((one, other) => jobOf(one.task) - jobOf(other.task) || one.index - other.index);
  for (const [job, ofJob] of Map.groupBy(sorted, ({ task }) => jobOf(task)))
    while (ofJob.length) {
      const some = ofJob.splice(0, TASKS_IN_REQUEST);
      requests.push({
        route: `/v1/jobs/${job}/curves`,
        query: { tasks: some.map(({ index }) => index).join(), name },
        watched: some.some(({ state }) => !FINAL.includes(state)),
        version: some.map(({ attempt }) => attempt).join(),
      });
    }
  return requests;
}

const unanswered = (host) => `Host ${host} does not answer, so curves may be missing.`;

/**
 * Returns the curves of the `tasks` for rows `{task, index, state, attempt}`, and `notes` about what is missing. They
 * are those of the first names, or that of `name`.
 */
export function useCurves(rows, name) {
  const answers = useAnswers(curveRequests(rows, name));
  // A task keeps its curves while it moves to another request, so that its line does not flicker.
  const last = useRef([]);
  const received = [...last.current, ...answers.flatMap(({ data }) => data?.tasks ?? [])];
  const byTask = new Map(received.map((curves) => [curves.task, curves]));
  last.current = rows.flatMap(({ task }) => byTask.get(task) ?? []);
  const notes = answers.flatMap(({ data, error }) => error?.message ?? data?.missing.map(unanswered) ?? []);
  return { tasks: last.current, notes };
}

/** Tasks choose the names, so one may be `constructor`. */
export const named = (values, name) => (Object.hasOwn(values, name) ? values[name] : undefined);

/** Returns the lines of a task for a `Plot`. `pointsOf` picks one curve from a line of the API. */
function linesOf(task, style, pointsOf) {
  const lines = task.lines.filter((line) => pointsOf(line)?.length);
  return lines.map((line) => ({
    name: lines.length > 1 ? `${task.task}, attempt ${line.attempts.at(-1)}` : task.task,
    task: task.task,
    ...style,
    dashed: line !== lines.at(-1),
    points: pointsOf(line),
  }));
}

/** A chart for each reported name, followed by the `children`. `styleOf` gives the style of a task's lines. */
export function Charts({ tasks, styleOf, noteOf, lit, children }) {
  const names = [...new Set(tasks.flatMap(({ curves }) => Object.keys(curves)))];
  const linesFor = (name) => tasks.flatMap((task) => linesOf(task, styleOf(task.task), ({ curves }) => named(curves, name)));
  const charts = names.filter((name) => !AXIS_NAMES.includes(name)).map((title) => ({ title, lines: linesFor(title) }));
  const lines = charts.flatMap((chart) => chart.lines);
  const axes = Object.keys(AXES).filter((name) => lines.some(({ points }) => hasAxis(points, AXES[name])));
  const axis = [address.value.query.axis, "step"].find((name) => axes.includes(name)) ?? "time";
  const options = axes.map((name) => [name, AXES[name].title]);
  return html`
    <div class="row apart chart-tools">
      ${axes.length > 1 && html`<${Choice} name="axis" label="Axis" options=${options} value=${axis} resets=${[]} />`}
      ${lines.some(({ look }) => look === GREY) && html`<small>Only the first ten rows of the table have a colour.</small>`}
      ${lines.some(({ dashed }) => dashed) && html`<small>A dashed line is an attempt before a restart.</small>`}
    </div>
    <div class="curves">
      ${charts.map((chart) => html`<${Plot} key=${chart.title} ...${chart} axis=${AXES[axis]} lit=${lit} noteOf=${noteOf} />`)}${children}
    </div>
  `;
}

function resourcePlots(job, task, curves) {
  const plot = (title, look, pointsOf, use) => {
    const lines = linesOf(curves, { look }, pointsOf);
    return lines.some(({ points }) => points.length > 1) && html`<${Plot} title=${title} lines=${lines} use=${use} />`;
  };
  const memory = { format: size, stepFor: STEPS.binary, limit: task.memory_bytes ?? job.asked?.memory_bytes };
  return [
    plot("CPUs", 2, (line) => line.cpus, { format: figure, limit: job.asked?.cpus }),
    plot("Memory", 3, (line) => line.memory_bytes, memory),
  ].filter(Boolean);
}

export function TaskCurves({ job, task }) {
  const { tasks, notes } = useCurves([{ ...task, task: task.id }]);
  const curves = tasks[0]?.curves ?? {};
  const drawn = Object.keys(curves).filter((name) => curves[name].length && !AXIS_NAMES.includes(name));
  const resources = tasks.flatMap((one) => resourcePlots(job, task, one));
  // The masters keep the last values, also when the curves are gone with their host. And no curve shows a NaN.
  const undrawn = Object.entries(task.progress?.values ?? {})
    .filter(([name, value]) => value == null || (AXIS_NAMES.includes(name) ? !drawn.length : !drawn.includes(name)))
    .map(([name, value]) => [name, `The last value is ${figure(value)}`]);
  if (![drawn, resources, undrawn, notes].some((some) => some.length)) return null;
  return html`
    <${Card} title="Metrics">
      <${Charts} tasks=${tasks} styleOf=${() => ({ look: 0 })}>${resources}<//>
      ${undrawn.length > 0 && html`<${Facts} facts=${Object.fromEntries(undrawn)} />`}
      <${Notes} notes=${notes} />
    <//>
  `;
}
