// Jobs at times of day.

import { NOTHING, number } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { zone } from "../core/preferences.js";
import { href, path } from "../core/router.js";
import { programOf, withProgram } from "../core/script-job.js";
import { ctl } from "../core/text.js";
import { ActionButton, removal } from "../parts/actions.js";
import { Program } from "../parts/command-field.js";
import { Card, jobLink, loaded, Page, when } from "../parts/layout.js";
import { State } from "../parts/state.js";
import { PagedTable } from "../parts/table.js";

const add = () => ({
  title: "Add a schedule",
  verb: "Add",
  lead: Program,
  leadFields: [{ key: "line", label: "Command or script" }],
  fields: [
    { name: "name", label: "Name", required: true },
    {
      name: "cron",
      label: "When",
      value: "0 3 * * *",
      required: true,
      hint: "Minute, hour, day, month and weekday; or a word such as @daily.",
    },
    { name: "zone", label: "Time zone", value: zone.value, required: true },
  ],
  command: ({ name, cron, zone, ...program }) => withProgram(["cron", "add", name || "NAME", cron, "--zone", zone], program),
  async request({ name, cron, zone, text, file }) {
    if (!(name && text)) return null;
    return { path: "/v1/schedules", body: { name, cron, zone, job: { kind: "command", ...(await programOf(text, file)) } } };
  },
  outcome: ({ name, problem }) => ({
    message: `The schedule ${name} was added.`,
    warnings: problem ? [`It skips its runs: ${problem}.`] : [],
  }),
});

const remove = ({ name, spec, by }) => ({
  ...removal(`the schedule ${name}`, spec.user || by),
  command: () => ctl("cron", "rm", name),
  request: () => ({ method: "DELETE", path: path`/v1/schedules/${name}` }),
  outcome: () => ({ message: `The schedule ${name} was removed.` }),
});

const jobsOf = ({ name, user }) => href("/jobs", { name, user });

export default function Schedules({ me }) {
  const columns = [
    { title: "Name", cell: ({ name, spec }) => html`<a href=${jobsOf(spec)}><b>${name}</b></a>` },
    {
      title: "When",
      cell: (one) => html`
        <code>${one.cron}</code> <span class="tag">${one.zone}</span>
      `,
    },
    {
      title: "Command",
      class: "fill muted",
      cell: ({ command, problem }) => html`
        <code>${command}</code>
        ${problem && html`<span class="reason" title=${problem}>It skips its runs: ${problem}.</span>`}
      `,
    },
    { title: "User", class: "minor muted", cell: (one) => one.spec.user },
    { title: "Next", class: "named", cell: (one) => (one.problem ? "Skipped" : when(one.next_at)) },
    {
      title: "Last job",
      class: "named",
      cell: ({ last_job, last_state }) =>
        last_job ? html`${jobLink(last_job)} ${last_state && html`<${State} state=${last_state} />`}` : NOTHING,
    },
    {
      title: "Runs",
      class: "figure minor",
      cell: (one) => number(one.runs) + (one.skipped ? `, ${number(one.skipped)} skipped` : ""),
    },
    me.submits && {
      title: "Actions",
      cell: (one) => me.owns({ user: one.spec.user, submitted_by: one.by }) &&
        html`<${ActionButton} action=${remove(one)} />`,
    },
  ];
  const empty = "No schedules yet.";
  const show = ({ schedules }) => html`
    <${PagedTable} label="Schedules" stacked columns=${columns} rows=${schedules} rowKey="name" empty=${empty} />
  `;
  return html`
    <${Page}
      title="Schedules"
      about="Jobs that are submitted at set times, once each."
      command="depalmactl cron ls"
      actions=${me.submits && html`<${ActionButton} primary action=${add()}>Add a schedule<//>`}
    >
      <${Card}>${loaded(useView("/v1/schedules"), show)}<//>
    <//>
  `;
}
