// Whose turn it is, and the shares, limits and quotas that decide it.

import { count, duration, number, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href, path } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { JOB } from "../parts/job-columns.js";
import { Card, loaded, Page } from "../parts/layout.js";
import { Meter } from "../parts/state.js";
import { offsetOf, PagedTable, Pager, Table } from "../parts/table.js";

const setShare = ({ user, weight }) => ({
  title: `Set the share of ${user}`,
  verb: "Save",
  fields: [
    {
      name: "weight",
      label: "Weight",
      value: weight,
      type: "number",
      step: "any",
      required: true,
      hint: "Twice the weight gets twice the slots when others wait too.",
    },
  ],
  command: (values) => ctl("order", "share", user.startsWith("-") ? "--" : [], user, values.weight),
  request: (values) => ({ method: "PUT", path: path`/v1/shares/${user}`, body: { weight: Number(values.weight) } }),
  outcome: (_, values) => ({ message: `${user} has the weight ${values.weight}.` }),
});

const SET_LIMIT = {
  title: "Limit the tasks that run at once",
  verb: "Save",
  fields: [
    { name: "kind", label: "Of a", value: "user", options: ["user", "tag", "group"] },
    { name: "name", label: "Name", required: true, maxlength: 200, hint: "For users, * stands for each one." },
    { name: "limit", label: "At most", type: "number", hint: "Empty removes the limit." },
  ],
  command: ({ kind, name, limit }) => ctl("order", "limit", kind, name || "NAME", limit || "none"),
  request: ({ kind, name, limit }) => ({
    method: limit ? "PUT" : "DELETE",
    path: path`/v1/limits/${kind}/${name}`,
    body: limit ? { limit: Number(limit) } : undefined,
  }),
  outcome: (_, { limit }) => ({ message: limit ? `The limit is ${count(Number(limit), "task")}.` : "The limit is lifted." }),
};

function Shares({ order, me }) {
  const most = Math.max(...order.users.map((one) => one.usage_s));
  const weight = (one) =>
    me.admin && one.user ? html`<${ActionButton} action=${setShare(one)}>${one.weight}<//>` : one.weight;
  const columns = [
    { title: "User", class: "fill", cell: (one) => one.user || "(no name)" },
    {
      title: "Recent slot time",
      cell: (one) => html`<${Meter} value=${one.usage_s} of=${most}>${duration(one.usage_s)}<//>`,
    },
    { title: "Slots now", class: "figure minor", cell: (one) => number(one.slots) },
    { title: "Weight", class: "figure", cell: weight },
  ];
  return html`
    <${Card} title="Fair shares" command="depalmactl usage --users">
      <p class="note">
        At equal priority, the user who has used least goes first. Past use counts half after
        ${` ${duration(order.half_life_s)}.`}
      </p>
      <${PagedTable}
        label="Fair shares"
        name="users"
        columns=${columns}
        rows=${order.users}
        empty="Nobody has run anything yet."
      />
    <//>
  `;
}

function Limits({ order, me }) {
  const rows = [
    ...order.limits.map((limit) => ({ ...limit, what: "tasks", most: limit.limit, used: limit.tasks })),
    ...order.quotas.flatMap((quota) =>
      Object.entries(quota.most).map(([what, most]) => ({ ...quota, what, most, used: quota.used[what] ?? 0 })),
    ),
  ];
  const use = ({ what, used, most }) => {
    const sized = { memory_bytes: "", storage_bytes: " stored" }[what];
    const words =
      typeof sized === "string" ? `${size(used)} of ${size(most)}${sized}` : `${number(used)} of ${number(most)} ${what}`;
    return html`<${Meter} value=${used} of=${most} tone=${used >= most ? "warn" : "busy"}>${words}<//>`;
  };
  const columns = [
    { title: "For", class: "fill", cell: ({ kind, name }) => (name === "*" ? `each ${kind}` : `${kind} ${name}`) },
    { title: "In use", cell: use },
  ];
  return html`
    <${Card}
      title="Limits and quotas"
      tools=${me.admin && html`<${ActionButton} action=${SET_LIMIT}>Set a limit<//>`}
      command="depalmactl order limits"
    >
      <${PagedTable}
        label="Limits and quotas"
        name="limits"
        columns=${columns}
        rows=${rows}
        empty="Nothing is limited."
      />
    <//>
  `;
}

function readyJobs({ jobs, total, offset }) {
  const turn = { title: "Turn", class: "muted", cell: (job) => number(offset + jobs.indexOf(job) + 1) };
  const waiting = {
    title: "Waiting",
    class: "figure",
    cell: (job) => html`<a href=${href(`/jobs/${job.id}/why`)}>${count(job.tasks.queued, "task")}</a>`,
  };
  return html`
    <${Table}
      label="Ready jobs"
      columns=${[turn, JOB.name, JOB.state, JOB.user, JOB.priority, waiting, JOB.submitted]}
      rows=${jobs}
      rowKey="id"
      empty="No job waits for a host."
    />
    <${Pager} total=${total} />
  `;
}

export default function Queue({ me }) {
  const rules = (order) => html`
    <div class="columns even">
      <${Shares} order=${order} me=${me} />
      <${Limits} order=${order} me=${me} />
    </div>
  `;
  return html`
    <${Page} title="Queue" command="depalmactl jobs --waiting">
      <${Card}
        title="Jobs in the order in which they get hosts"
        tools=${html`<a href=${href("/jobs", { state: "held,blocked" })}>Held and blocked jobs</a>`}
      >
        ${loaded(useView("/v1/queue", { offset: offsetOf() }), readyJobs)}
      <//>
      ${loaded(useView("/v1/order"), rules)}
    <//>
  `;
}
