// The tasks of a job: a row for each if they are few, and otherwise a map that is zoomed by a click, and a list.

import { capital, count as countOf, duration, number, time } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { address, href, navigate } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { elapsed, useNow } from "./job-columns.js";
import { Card, Empty, hostLink, loaded, taskLink, when } from "./layout.js";
import { StateMap } from "./map.js";
import { COUNTED, Counts, FAILED, RUNNING, State, statesOf, toneOf, WAITING, wordOf } from "./state.js";
import { Choice, Onward, Table } from "./table.js";

// A square of several tasks looks like the first of these that it has: one failure in a million must be seen.
const BY_WEIGHT = statesOf("failure", "active", "waiting", "withdrawn", "success", "cut_short");

export function TaskMap({ job, query }) {
  const view = useView(`/v1/jobs/${job.id}/map`, { first: query.first, count: query.count });
  const show = ({ first, count, per_cell: perCell, states }) => {
    if (!count)
      return html`<${Empty}>No tasks here.<//>`;
    const within = (cell) => BY_WEIGHT.filter((state) => states[state]?.[cell]);
    const cells = Array.from({ length: Math.ceil(count / perCell) }, (_, cell) => within(cell)[0] ?? "queued");
    const start = (cell) => first + cell * perCell;
    const describe = (cell) => {
      if (perCell === 1) return `Task ${job.id}.${start(cell)}: ${wordOf(cells[cell])}`;
      const counts = within(cell).map((state) => `${number(states[state][cell])} ${wordOf(state)}`);
      return `Tasks ${start(cell)} to ${Math.min(start(cell + 1), first + count) - 1}: ${counts.join(", ")}`;
    };
    const open = (cell) =>
      navigate(
        perCell === 1
          ? href(`/tasks/${job.id}.${start(cell)}`)
          : href(`/jobs/${job.id}`, { first: start(cell), count: perCell }),
      );
    const range = query.count ? `Tasks ${first} to ${first + count - 1}. ` : "";
    const hint =
      perCell === 1
        ? "A square is a task; click to open it."
        : `A square is ${number(perCell)} tasks; click to look closer.`;
    return html`<${StateMap} label="Tasks" states=${cells} describe=${describe} open=${open} hint=${range + hint} />`;
  };
  return html`
    <${Card}
      title="${number(job.tasks.total)} tasks"
      command=${ctl("show", job.id, "--report", "map", flags({ first: query.first, count: query.count }))}
      tools=${html`<${Counts} counts=${job.tasks} states=${COUNTED} />`}
    >
      ${loaded(view, show)}
      ${query.count && html`<div><a class="button" href=${href(`/jobs/${job.id}`)}>Show all tasks</a></div>`}
    <//>
  `;
}

/** In an array with gaps, a task's number is not its index. */
const taskName = (task) => [taskLink(task.id), task.array_index != null && ` (index ${task.array_index})`];

/** The columns that tables of tasks choose from. */
export const TASK = {
  name: { title: "Task", cell: taskName },
  state: { title: "State", cell: (task) => html`<${State} state=${task.reused_from ? "reused" : task.state} />` },
  host: { title: "Host", cell: (task) => (task.reused_from ? html`<p>reused ${taskLink(task.reused_from)}</p>` : hostLink(task.host)) },
  attempts: { title: "Attempts", class: "figure minor muted", cell: (task) => task.attempt },
  started: { title: "Started", class: "figure minor muted", cell: (task) => when(task.started_at) },
  ran: { title: "Run time", class: "figure muted", cell: (task) => elapsed(task.started_at, task.finished_at) },
};

/** So many characters of an item's name fit beside all other columns. */
const SHORT_NAME = 12;

/** Long names of items, such as paths, take the room of the minor columns, and on a phone a line. */
function TaskTable({ columns: [name, ...others], rows, ...table }) {
  const longest = Math.max(0, ...rows.map((task) => task.files_name?.length ?? 0));
  const item = longest > 0 && { title: "Name", class: "own-file", cell: (task) => html`<code>${task.files_name}</code>` };
  const shown = longest > SHORT_NAME ? others.filter((column) => !column?.class?.includes("minor")) : others;
  const columns = [name, ...(item ? [item] : []), ...shown];
  return html`<${Table} ...${table} columns=${columns} rows=${rows} rowKey="id" stacked=${longest > 0} />`;
}

/**
 * Filters by the kinds of states. With the `counts` of the tasks, the rare kinds are offered only if a task has them.
 * `tellsReused` divides the tasks that have succeeded.
 */
export function StateChoice({ counts, tellsReused }) {
  const rare = statesOf("withdrawn", "cut_short").filter((state) => !counts || counts[state] || address.value.query.state === state);
  const single = (state) => [state, capital(wordOf(state))];
  const options = [
    ["", "All"],
    [WAITING.join(), "Waiting"],
    [RUNNING.join(), "Running"],
    [FAILED.join(), "Failed"],
    ...(tellsReused ? ["ran", "reused"] : statesOf("success")).map(single),
    ...rare.map(single),
  ];
  return html`<${Choice} name="state" label="State" options=${options} resets=${["after", "offset"]} />`;
}

export function TaskList({ job, query }) {
  const after = query.after ?? (query.first > 0 ? query.first - 1 : null);
  const view = useView(`/v1/jobs/${job.id}/tasks`, { state: query.state, after, limit: 10 });
  const show = ({ tasks, more }) => html`
    <${TaskTable} label="Task list" columns=${Object.values(TASK)} rows=${tasks} empty="No such tasks." />
    <${Onward} name="after" next=${more ? tasks.at(-1)?.index : null} />
  `;
  const states = html`<${StateChoice} counts=${job.tasks} />`;
  const command = ctl("show", job.id, flags({ tasks: query.state?.split(",")[0] }));
  return html`<${Card} title="Task list" tools=${states} command=${command}>${loaded(view, show)}<//>`;
}

/** A job with up to so many tasks has a row for each. */
export const FEW_TASKS = 32;

/** The attempts of a task as bars on the job's time axis. */
function Attempts({ task, since, until }) {
  const share = (seconds) => `${Math.max(0, Math.min(100, (100 * seconds) / (until - since || 1)))}%`;
  const bar = ({ number: attempt, state, host, started_at: start, finished_at: end }) => {
    const seconds = (end ?? until) - start;
    const words = `Attempt ${attempt} on ${host}, from ${time(start)} for ${duration(seconds)}: ${wordOf(state)}`;
    const style = { left: share(start - since), width: share(seconds) };
    return html`<i class=${toneOf(state)} style=${style} role="img" title=${words} />`;
  };
  return html`<span class="attempts">${task.attempts.filter((attempt) => attempt.started_at).map(bar)}</span>`;
}

export function TaskRows({ job }) {
  const view = useView(`/v1/jobs/${job.id}/tasks`, { limit: FEW_TASKS });
  const now = useNow();
  const [since, until] = [job.started_at, job.finished_at ?? now];
  const timeline = since && {
    title: `From ${time(since)} to ${job.finished_at ? time(until) : "now"}`,
    class: "fill minor",
    cell: (task) => html`<${Attempts} task=${task} since=${since} until=${until} />`,
  };
  const columns = [TASK.name, TASK.state, TASK.host, timeline, TASK.ran];
  if (job.awaits_tasks) return html`<${Card} title="A task for each item"><p class="muted">They are not known yet.</p><//>`;
  return html`
    <${Card} title=${countOf(job.tasks.total, "task")} tools=${html`<${Counts} counts=${job.tasks} states=${COUNTED} />`}>
      ${loaded(view, ({ tasks }) => html`<${TaskTable} label="Tasks" columns=${columns} rows=${tasks} />`)}
    <//>
  `;
}
