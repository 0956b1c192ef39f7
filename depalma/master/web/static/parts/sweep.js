// The tasks of one or several jobs side by side: their curves, and a table of their parameters and values.

import { useAnswers } from "../core/answers.js";
import { count, figures, NOTHING, number, sum } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { setQuery } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { AXIS_NAMES, Charts, jobOf, named, useCurves } from "./curves.js";
import { StateChoice, TASK } from "./job-tasks.js";
import { Card, loaded, Notes } from "./layout.js";
import { GREY, LOOKS, Swatch } from "./plot.js";
import { COUNTED, Counts, FINAL, Reported, statesOf } from "./state.js";
import { offsetOf, PAGE_ROWS, Pager, Table } from "./table.js";

/** This many names get a column and a chart, as the hosts send their curves together. Any other does when it is sorted by. */
const MAIN_NAMES = 16;
/** What can stand before a name to sort by, and the order that puts the best first. */
const WAYS = [
  ["", "last value", ""],
  ["min:", "lowest value", "min:"],
  ["max:", "highest value", "-max:"],
];

/** Returns the request for ranked rows. One job has a route of its own. */
function ranking(jobs, query) {
  const ids = jobs.map(({ id }) => id);
  return {
    route: ids.length > 1 ? "/v1/ranking" : `/v1/jobs/${ids[0]}/progress`,
    query: ids.length > 1 ? { jobs: ids.join(), ...query } : query,
    watched: jobs.some(({ state }) => !FINAL.includes(state)),
    version: jobs.map((job) => job.finished_at).join(),
  };
}

/** Returns the page of the table that the address asks for. */
function usePage(jobs, sort, state) {
  const { route, query } = ranking(jobs, { sort, state, offset: offsetOf(), limit: PAGE_ROWS });
  return useView(route, { ...query, all: 1 });
}

/**
 * Returns the `rows` that are drawn beside those of the table's page, and the tasks that are the `extremes` of a name.
 * Nothing tells whether low or high is good, so of too many tasks both ends are taken.
 */
function useOtherRows(jobs, sort, state, total, names) {
  const isTooMany = total > PAGE_ROWS;
  // Without an order, the first job would take all the room.
  const crowded = isTooMany && sort === "index" && jobs.length > 1 ? jobs : [];
  const first = useAnswers(crowded.map((job) => ranking([job], { state, limit: Math.ceil(PAGE_ROWS / jobs.length) })));
  // The first and the last task of a grid differ in every parameter, so with them each parameter gets its column.
  const endNames = ["index", ...names];
  const ends = useAnswers(isTooMany ? [ranking(jobs, { ends: endNames.join("="), state, all: 1 })] : []);
  const answers = [...first, ...ends];
  return {
    rows: answers.flatMap(({ data }) => data?.tasks ?? []),
    extremes: (name) => [0, 1].map((end) => ends[0]?.data?.tasks[2 * endNames.indexOf(name) + end]?.task),
    notes: answers.flatMap(({ error }) => error?.message ?? []),
  };
}

/** Says how many tasks a chart leaves out. `drawn` is the set of those that have a line in it. */
function omission(drawn, total, extremes, hasSetAside) {
  if (drawn.size >= total) return null;
  const amount = `This shows ${number(drawn.size)} of ${count(total, "task")}`;
  if (total <= PAGE_ROWS) return `${amount}. The others have no curve here.`;
  if (!extremes.every((task) => drawn.has(task))) return `${amount}. Sort by this number to find the best.`;
  const aside = hasSetAside ? " Pruned, failed and cancelled tasks count for that only if no other has a result." : "";
  return `${amount}, with the lowest result (task ${extremes[0]}) and the highest (task ${extremes[1]}).${aside}`;
}

function differingParameters(rows) {
  const all = rows.map((row) => row.parameters);
  const names = [...new Set(all.flatMap(Object.keys))];
  return names.filter((name) => all.some((one) => named(one, name) !== named(all[0], name)));
}

const parameterText = (row, names) =>
  Object.entries(row.parameters)
    .filter(([name]) => names.includes(name))
    .map(([name, value]) => (name === "argument" ? value : `${name}=${value}`))
    .join(" ");

/** A phone has no room for a column for each of several parameters, so there they share one. */
function parameterColumns(names) {
  const column = (name) => ({
    title: name === "argument" ? "Argument" : name,
    class: names.length > 1 ? "parameter minor" : "argument",
    cell(row) {
      const value = named(row.parameters, name);
      return value === undefined ? NOTHING : html`<code>${value}</code>`;
    },
  });
  const together = (row) => html`<code>${parameterText(row, names)}</code>`;
  return [...names.map(column), names.length > 1 && { title: "Parameters", class: "argument phone-only", cell: together }];
}

function valueColumn(name, rows, isOnPhone) {
  const width = isOnPhone ? "" : "minor";
  if (name === "progress")
    return { title: "Progress", sort: name, class: width, cell: (row) => html`<${Reported} ...${row} />` };
  const figure = figures(rows.map(({ progress }) => named(progress.values, name)));
  const cell = ({ progress }) => {
    const value = named(progress.values, name);
    return value === undefined ? NOTHING : figure(value);
  };
  return { title: name, sort: name, class: `figure ${width}`, cell };
}

/** Offers every name, also those without a heading to sort by, and its last, lowest or highest value. */
function SortMenu({ names, name, way, children }) {
  const choose = (name, way) => {
    const order = name === "index" ? "" : WAYS.find(([prefix]) => prefix === way)[2];
    setQuery({ sort: order + name, offset: null });
  };
  return html`
    <div class="row">
      <label class="row">
        Sort by
        <select value=${name} onChange=${({ target }) => choose(target.value, way)}>
          <option value="index">Task</option>
          ${names.map((each) => html`<option value=${each}>${each}</option>`)}
        </select>
      </label>
      ${name !== "index" &&
      html`
        <select aria-label="Which value" value=${way} onChange=${({ target }) => choose(name, target.value)}>
          ${WAYS.map(([prefix, text]) => html`<option value=${prefix}>${text}</option>`)}
        </select>
      `}
      <small>${children}</small>
    </div>
  `;
}

function Tasks({ jobs, sort, state, counts, page: { names: reported, total, tasks, notes = [] } }) {
  const [lit, light] = useState(null);
  const sortedBy = sort.replace(/^-/, "");
  const sortedName = reported.includes(sortedBy) ? sortedBy : sortedBy.replace(/^(min|max):/, "");
  const [scores, axes] = [false, true].map((isAxis) => reported.filter((name) => AXIS_NAMES.includes(name) === isAxis));
  const further = scores.indexOf(sortedName) >= MAIN_NAMES ? sortedName : null;
  const charted = further ? [further] : scores.slice(0, MAIN_NAMES);
  const names = [...(sortedBy === sortedName ? [] : [sortedBy]), ...charted, ...axes];
  const others = useOtherRows(jobs, sort, state, total, charted);
  const rows = tasks.map((row) => ({ ...row, id: row.task }));
  const drawn = new Map([...others.rows, ...rows].map((row) => [row.task, row]));
  const curves = useCurves([...drawn.values()], further);
  const parameters = differingParameters([...drawn.values()]);
  // The colour does not follow the row's place, because a task should keep it when it overtakes another.
  const byIndex = rows.slice(0, LOOKS).toSorted((one, other) => one.index - other.index).map(({ task }) => task);
  const lookOf = (task) => {
    if (jobs.length > 1) return lookOfJob(jobs, jobOf(task));
    return byIndex.includes(task) ? byIndex.indexOf(task) : GREY;
  };
  const styleOf = (task) => {
    const row = drawn.get(task);
    return { look: lookOf(task), about: parameterText(row, parameters), hasFailed: row.state === "failed" };
  };
  const hasSetAside = !state && statesOf("cut_short", "failure", "withdrawn").some((one) => counts[one]);
  const onPhone = names.includes(sortedBy) ? sortedBy : names[0];
  const columns = [
    { title: "Task", sort: "index", cell: (row) => html`<${Swatch} look=${lookOf(row.id)} />${TASK.name.cell(row)}` },
    jobs.length > 1 && { title: "Job", class: "minor", cell: (row) => row.name || row.job },
    TASK.state,
    ...parameterColumns(parameters),
    ...names.map((name) => valueColumn(name, [...drawn.values()], name === onPhone)),
    { ...TASK.host, class: "minor" },
    rows.some((row) => row.attempt > 1) && TASK.attempts,
    { ...TASK.ran, class: "figure minor muted" },
  ];
  return html`
    <${Charts}
      tasks=${curves.tasks}
      styleOf=${styleOf}
      noteOf=${(name, shown) => omission(shown, total, others.extremes(name), hasSetAside)}
      lit=${drawn.has(lit) ? lit : null}
    />
    <${Notes} notes=${[...new Set([...notes, ...others.notes, ...curves.notes])]} />
    ${reported.length > 0 &&
    html`
      <${SortMenu} names=${[...scores, ...axes]} name=${sortedName} way=${sortedBy.slice(0, -sortedName.length)}>
        ${scores.length > charted.length &&
        `This shows ${number(charted.length)} of ${count(scores.length, "name")}. Sort by another to see it.`}
      <//>
    `}
    <div><${StateChoice} counts=${counts} /></div>
    <div class="sweep">
      <${Table}
        label="Tasks"
        columns=${columns}
        rows=${rows}
        rowKey="id"
        sort=${sort}
        onPoint=${(row) => light(row?.id)}
        empty="No such tasks."
      />
    </div>
    <${Pager} total=${total} />
  `;
}

/** Where jobs are compared, all tasks of a job have one colour. */
export const lookOfJob = (jobs, id) => jobs.findIndex((job) => job.id === id) % LOOKS;

export function Sweep({ jobs, query }) {
  const sort = query.sort ?? "index";
  const view = usePage(jobs, sort, query.state);
  const tasksThat = (state) => sum(jobs.map(({ tasks }) => tasks[state]));
  const counts = Object.fromEntries(COUNTED.map((state) => [state, tasksThat(state)]));
  const legend = html`<${Counts} counts=${counts} />`;
  const command = ctl("show", jobs.map(({ id }) => id), flags({ sort: query.sort, tasks: query.state?.split(",")[0] }));
  return html`
    <${Card} title=${count(tasksThat("total"), "task")} tools=${legend} command=${command}>
      ${loaded(view, (page) => html`<${Tasks} jobs=${jobs} sort=${sort} state=${query.state} counts=${counts} page=${page} />`)}
    <//>
  `;
}
