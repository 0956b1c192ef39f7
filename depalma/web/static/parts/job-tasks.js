// The tasks of a job: as a map that is zoomed by a click, and as a list.

import { number } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href, navigate } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { elapsed } from "./job-columns.js";
import { Card, Empty, hostLink, loaded, taskLink, when } from "./layout.js";
import { StateMap } from "./map.js";
import { COUNTED, Counts, FAILED, RUNNING, State, WAITING, wordOf } from "./state.js";
import { Choice, Onward, Table } from "./table.js";

// A square of several tasks looks like the first of these that it has: one failure in a million must be seen.
const BY_WEIGHT = [...FAILED, ...RUNNING, ...WAITING, "cancelled", "succeeded"];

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
      command=${ctl("report", "map", job.id, flags({ first: query.first, count: query.count }))}
      tools=${html`<${Counts} counts=${job.tasks} states=${COUNTED} />`}
    >
      ${loaded(view, show)}
      ${query.count && html`<div><a class="button" href=${href(`/jobs/${job.id}`)}>Show all tasks</a></div>`}
    <//>
  `;
}

const COLUMNS = [
  { title: "Task", cell: (task) => taskLink(task.id) },
  { title: "State", cell: (task) => html`<${State} state=${task.state} />` },
  { title: "Host", cell: (task) => hostLink(task.host) },
  { title: "Attempts", class: "figure minor muted", cell: (task) => task.attempt },
  { title: "Started", class: "figure minor muted", cell: (task) => when(task.started_at) },
  { title: "Run time", class: "figure muted", cell: (task) => elapsed(task.started_at, task.finished_at) },
];
const STATES = [
  ["", "All"],
  [RUNNING.join(), "Running"],
  [FAILED.join(), "Failed"],
  ["succeeded", "Succeeded"],
];

export function TaskList({ job, query }) {
  const after = query.after ?? (query.first > 0 ? query.first - 1 : null);
  const view = useView(`/v1/jobs/${job.id}/tasks`, { state: query.state, after, limit: 10 });
  const show = ({ tasks, more }) => html`
    <${Table} label="Task list" columns=${COLUMNS} rows=${tasks} rowKey="id" empty="No such tasks." />
    <${Onward} name="after" next=${more ? tasks.at(-1)?.index : null} />
  `;
  const states =
    job.tasks.total > 1 && html`<${Choice} name="state" label="State" options=${STATES} resets=${["after"]} />`;
  const command = ctl("show", job.id, flags({ tasks: query.state?.split(",")[0] }));
  return html`<${Card} title="Task list" tools=${states} command=${command}>${loaded(view, show)}<//>`;
}
