// Jobs at times of day.

import { call, post } from "../core/api.js";
import { NOTHING, number } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { zone } from "../core/preferences.js";
import { href, path } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton, removal } from "../parts/actions.js";
import { Card, jobLink, loaded, Page, when } from "../parts/layout.js";
import { State } from "../parts/state.js";
import { PagedTable } from "../parts/table.js";

const add = () => ({
  title: "Add a schedule",
  verb: "Add",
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
    { name: "line", label: "Command", required: true, hint: "Bash runs it." },
  ],
  command: ({ name, cron, zone, line }) =>
    ctl("cron", "add", name || "NAME", cron, "--zone", zone, "--", line || "COMMAND"),
  run: ({ line, ...schedule }) =>
    post("/v1/schedules", { ...schedule, job: { kind: "command", line } }),
});

const remove = ({ name, spec, by }) => ({
  ...removal(`the schedule ${name}`, spec.user || by),
  about: "Jobs that it has submitted go on.",
  command: () => ctl("cron", "rm", name),
  run: () => call("DELETE", path`/v1/schedules/${name}`),
});

export default function Schedules({ me }) {
  const columns = [
    { title: "Name", cell: ({ name, spec }) => html`<a href=${href("/jobs", { q: spec.name })}><b>${name}</b></a>` },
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
