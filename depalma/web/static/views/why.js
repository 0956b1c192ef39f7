// Why a job waits, and what would happen if it asked for something else.

import {
  capital,
  count,
  duration,
  isoTime,
  number,
  parseDuration,
  parseSize,
  size,
  sum,
  time,
} from "../core/format.js";
import { html } from "../core/html.js";
import { now, useView } from "../core/live.js";
import { href, setQuery } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { Field } from "../parts/actions.js";
import { JOB } from "../parts/job-columns.js";
import { Card, Empty, Facts, hostLink, loaded, Notes, Notice, Page, Problem } from "../parts/layout.js";
import { outageNotice } from "../parts/outage.js";
import { MomentField } from "../parts/moment-field.js";
import { Meter, State } from "../parts/state.js";
import { Table, useSettled } from "../parts/table.js";

// By the option of `depalmactl why`, which is also the name in the address.
const TRIALS = {
  memory: {
    label: "Memory",
    key: "memory_bytes",
    parse: parseSize,
    show: (bytes) => (bytes ? size(bytes).replace(/[ ,]|iB/g, "") : "any"),
  },
  cpus: { label: "CPUs", key: "cpus" },
  gpus: { label: "GPUs", key: "gpus" },
  group: { label: "Group", key: "group", show: (group) => group || "any" },
  priority: { label: "Priority", key: "priority" },
  timeout: {
    label: "Time limit",
    key: "timeout_s",
    parse: parseDuration,
    show: (seconds) => (seconds ? duration(seconds).replace(" ", "") : "none"),
  },
};
// Obstacles that pass by themselves; the others need somebody to act.
const TONES = { free: "good", busy: "busy", taken: "busy", owner: "owner", code: "warn", drained: "warn", down: "off" };

function parametersOf(query) {
  try {
    const given = Object.entries(TRIALS).filter(([name]) => query[name]);
    const values = given.map(([name, { key, parse = String }]) => [key, parse(query[name].trim())]);
    return { parameters: { ...Object.fromEntries(values), start_at: query.at } };
  } catch (error) {
    return { error };
  }
}

function startOf({ starting, starts_about: about, what_if: trial }) {
  if (starting) return `${count(starting, "task")} would start at once.`;
  if (about == null) return "It would still wait.";
  const wait = duration(Math.max(1, Math.round(about - now())));
  return `It ${trial ? "would" : "may"} start in about ${wait}, at ${time(about)}.`;
}

const withSizes = (text) => text.replace(/(\d{4,}) bytes/g, (_, bytes) => size(Number(bytes)));

function headline({ reason, obstacles }) {
  const has = (...ids) => obstacles.some(({ id }) => ids.includes(id));
  if (reason) return capital(withSizes(reason));
  if (has("free")) return "It waits for its turn.";
  return has("busy", "taken") ? "The hosts that fit it are busy." : "No host can take it.";
}

function answer(why) {
  const facts = {
    Waiting: count(why.waiting, "task"),
    "Each needs": withSizes(why.needs),
    Start: why.starts_about && startOf(why),
    Forecast: capital(why.forecast),
  };
  return html`<p class="lead">${headline(why)}</p><${Facts} facts=${facts} />`;
}

function Obstacles({ why }) {
  const total = sum(why.obstacles.map((obstacle) => obstacle.count));
  const columns = [
    { title: "Host", cell: ({ name }) => hostLink(name) },
    { title: "Obstacle", class: "prose muted", cell: ({ detail }) => withSizes(detail) },
  ];
  const line = ({ id, text, count: many, hosts }) => html`
    <li key=${id}>
      <div class="row apart">
        <b>Hosts that ${text}</b>
        <span class="figure">${count(many, "host")}</span>
      </div>
      <${Meter} value=${many} of=${total} tone=${TONES[id] ?? "bad"} />
      <details>
        <summary>
          ${hosts
            .slice(0, 4)
            .map(({ name }) => name)
            .join(", ")}${many > 4 && ` and ${number(many - 4)} more`}
        </summary>
        <${Table} label=${text} columns=${columns} rows=${hosts} />
        ${many > hosts.length && html`<p class="note">These are the first ${hosts.length}.</p>`}
      </details>
    </li>
  `;
  return html`
    <${Card}
      title="${count(total, "host")}, by the first obstacle"
      tools=${why.what_if && html`<span class="tag">with your changes</span>`}
    >
      ${total
        ? html`
            <ul class="list">
              ${why.obstacles.map(line)}
            </ul>
          `
        : html`<${Empty}>The cluster has no hosts.<//>`}
    <//>
  `;
}

const Ahead = ({ why }) => html`
  <${Card}
    title="Before it in the queue"
    tools=${html`<a href=${href("/queue")}>${why.ahead_total ? count(why.ahead_total, "job") : "The whole queue"}</a>`}
  >
    <${Notes} notes=${why.position} />
    <${Table}
      label="Jobs before it"
      columns=${[JOB.name, JOB.user, JOB.priority, JOB.tasks]}
      rows=${why.ahead}
      rowKey="id"
      empty="No job stands before it."
    />
  <//>
`;

function WhatIf({ why, query, trial, error }) {
  const field = ([name, { label, key, show = String }]) => html`
    <${Field}
      label=${label}
      placeholder=${show(why.asked[key])}
      maxlength="100"
      value=${query[name] ?? ""}
      onValue=${(text) => setQuery({ [name]: text })}
    />
  `;
  const look = trial?.starting ? { tone: "good", icon: "check" } : { tone: "warn", icon: "clock" };
  return html`
    <${Card}
      title="What if"
      tools=${Object.keys(query).length > 0 && html`<a href=${href(`/jobs/${why.job}/why`)}>Reset</a>`}
    >
      <p class="muted">Try other requests against the cluster as it is now. Nothing is submitted or changed.</p>
      <div class="fields">${Object.entries(TRIALS).map(field)}</div>
      <${MomentField} label="Start no earlier than" name="at" />
      <${Problem} error=${error} />
      <div role="status">
        ${trial &&
        html`
          <${Notice} ...${look}>
            <b>${startOf(trial)}</b>
            ${!trial.starting && html`<p>${headline(trial)}</p>`}
          <//>
        `}
      </div>
    <//>
  `;
}

export default function Why({ id, query }) {
  const route = `/v1/jobs/${id}/why`;
  const view = useView(route);
  const { parameters = {}, error } = parametersOf(useSettled(query, 250));
  const trial = useView(Object.values(parameters).some((value) => value != null) && route, parameters);
  const options = {
    ...Object.fromEntries(Object.keys(TRIALS).map((name) => [name, query[name]])),
    at: isoTime(query.at),
  };
  const nothingWaits = html`<${Card}><p class="lead">No task of this job waits.</p><//>`;
  const show = (why) => html`
    <${Card}>${answer(why)}<//>
    <div class="columns">
      <div class="stack">
        <${Obstacles} why=${trial.data ?? why} />
        <${Ahead} why=${trial.data ?? why} />
      </div>
      <${WhatIf} why=${why} query=${query} trial=${trial.data} error=${error ?? trial.error} />
    </div>
  `;
  return html`
    <${Page}
      title="Why job ${id} waits"
      above=${[
        ["Jobs", "/jobs"],
        [`Job ${id}`, `/jobs/${id}`],
      ]}
      badge=${view.data && html`<${State} state=${view.data.state} />`}
      command=${ctl("why", id, flags(options))}
    >
      ${view.data?.outages?.map(outageNotice)}
      ${loaded(view, (why) => (why.waiting ? show(why) : nothingWaits))}
    <//>
  `;
}
