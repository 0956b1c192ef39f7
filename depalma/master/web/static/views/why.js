// Why a job waits, and what would happen if it asked for something else.

import { capital, count, duration, isoTime, number, sum, time } from "../core/format.js";
import { html } from "../core/html.js";
import { now, useView } from "../core/live.js";
import { href, navigate, setQuery } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { ActionButton, Field } from "../parts/actions.js";
import { settingJob } from "../parts/job-actions.js";
import { JOB } from "../parts/job-columns.js";
import { OPTIONS, optionWords, parseOptions, textOf } from "../parts/job-options.js";
import { Card, Empty, Facts, hostLink, loaded, Notes, Notice, Page, Problem } from "../parts/layout.js";
import { outageNotice } from "../parts/outage.js";
import { MomentField } from "../parts/moment-field.js";
import { Meter, shownState, State } from "../parts/state.js";
import { Table, useSettled } from "../parts/table.js";

// By the option of `depalmactl why`, which is also the name in the address.
const TRIALS = ["memory", "cpus", "gpus", "gpu-memory", "gpu-model", "group", "label", "priority", "timeout"];
// Stands in the address for a field that was emptied.
const LIFTED = "''";
// Obstacles that pass by themselves; the others need somebody to act.
const TONES = { free: "good", busy: "busy", taken: "busy", owner: "owner", code: "warn", drained: "warn", down: "off" };

const typed = (text) => (text === LIFTED ? "" : text);
const triedIn = (query) =>
  Object.fromEntries(TRIALS.filter((name) => query[name]).map((name) => [name, typed(query[name])]));
const changesOf = (query) => ({ ...parseOptions(triedIn(query)), start_at: query.at && Number(query.at) });
const wordsOf = (query) => [optionWords(triedIn(query)), flags({ at: query.at === "0" ? "now" : isoTime(query.at) })];

function parametersOf(query) {
  try {
    // A query leaves out empty texts, but not a list of one.
    const { labels, ...changes } = changesOf(query);
    const texts = Object.entries({ ...changes, labels: labels?.join("\n") });
    const entries = texts.map(([key, value]) => [key, value === "" ? [""] : value]);
    return { parameters: { ...Object.fromEntries(entries), hosts: query.hosts } };
  } catch (error) {
    return { error };
  }
}

function applyTrial(id, query) {
  const { request, outcome } = settingJob(id, () => ({ changes: changesOf(query) }));
  return {
    title: `Apply the changes to job ${id}`,
    verb: "Apply",
    command: () => ctl("set", id, wordsOf(query)),
    request,
    outcome(answer) {
      navigate(href(`/jobs/${id}`));
      return outcome(answer);
    },
  };
}

function startOf({ starting, starts_about: about, what_if: trial }) {
  if (starting) return `${count(starting, "task")} would start at once.`;
  if (about == null) return "It would still wait.";
  const wait = duration(Math.max(1, Math.round(about - now())));
  return `It ${trial ? "would" : "may"} start in about ${wait}, at ${time(about)}.`;
}

const headline = (why) => capital(why.verdict || why.reason);

function answer(why) {
  const facts = {
    Waiting: count(why.waiting, "task"),
    "Each needs": why.needs,
    Start: why.starts_about && startOf(why),
    Forecast: capital(why.forecast),
  };
  return html`<p class="lead">${headline(why)}</p><${Facts} facts=${facts} />`;
}

function Obstacles({ why }) {
  const total = sum(why.obstacles.map((obstacle) => obstacle.count));
  const columns = [
    { title: "Host", cell: ({ name }) => hostLink(name) },
    { title: "Obstacle", class: "prose muted", cell: ({ detail }) => detail },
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
      title="What keeps it from each host"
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

const InTheWay = ({ jobs = [] }) =>
  jobs.length > 0 &&
  html`
    <${Card} title="Running jobs that hold what it needs">
      <${Table} label="Jobs in its way" columns=${[JOB.name, JOB.user, JOB.tasks, JOB.ran]} rows=${jobs} rowKey="id" />
    <//>
  `;

const Ahead = ({ why }) => html`
  <${Card}
    title="Ahead of it in the queue"
    tools=${html`<a href=${href("/queue")}>${why.ahead_total ? count(why.ahead_total, "job") : "The whole queue"}</a>`}
  >
    <${Notes} notes=${why.position} />
    <${Table}
      label="Jobs before it"
      columns=${[JOB.name, JOB.user, JOB.priority, JOB.tasks]}
      rows=${why.ahead}
      rowKey="id"
      empty="No job is ahead of it."
    />
  <//>
`;

function WhatIf({ why, query, trial, error, isCurrent }) {
  const asked = { ...why.asked, labels: why.asked.labels.split("\n").filter(Boolean) };
  const field = (name) => {
    const present = textOf(name, asked);
    return html`
      <${Field}
        short
        label=${OPTIONS[name].label}
        placeholder=${OPTIONS[name].placeholder}
        maxlength="100"
        value=${typed(query[name] ?? present)}
        onValue=${(text) => setQuery({ [name]: text === present ? null : text || LIFTED })}
      />
    `;
  };
  const hosts = html`
    <${Field}
      short
      label="Hosts"
      type="number"
      min="1"
      placeholder=${why.asked.hosts}
      value=${query.hosts ?? ""}
      onValue=${(text) => setQuery({ hosts: text })}
    />
  `;
  const apply = trial?.refusal
    ? html`<p class="note">This cannot be applied: ${trial.refusal}.</p>`
    : html`<${ActionButton} primary action=${applyTrial(why.job, query)}>Apply to the job<//>`;
  const look = trial?.starting ? { tone: "good", icon: "check" } : { tone: "warn", icon: "clock" };
  return html`
    <${Card}
      title="What if"
      tools=${Object.keys(query).length > 0 && html`<a href=${href(`/jobs/${why.job}/why`)}>Reset</a>`}
    >
      <p class="muted">See what would happen if the job asked for something else. Nothing changes until you apply it.</p>
      <div class="fields">${TRIALS.map(field)}${why.asked.hosts > 0 && hosts}</div>
      <${MomentField} label="Start no earlier than" name="at" present=${why.asked.start_at} />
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
      ${trial && isCurrent && apply}
    <//>
  `;
}

export default function Why({ id, query }) {
  const route = `/v1/jobs/${id}/why`;
  const view = useView(route);
  const settled = useSettled(query, 250);
  const { parameters = {}, error } = parametersOf(settled);
  const trial = useView(Object.values(parameters).some((value) => value != null) && route, parameters);
  const nothingWaits = html`<${Card}><p class="lead">No task of this job waits.</p><//>`;
  const show = (why) => html`
    <${Card}>${answer(why)}<//>
    <div class="columns">
      <div class="stack">
        <${InTheWay} jobs=${(trial.data ?? why).in_the_way} />
        <${Obstacles} why=${trial.data ?? why} />
        <${Ahead} why=${trial.data ?? why} />
      </div>
      <${WhatIf}
        why=${why}
        query=${query}
        trial=${trial.data}
        error=${error ?? trial.error}
        isCurrent=${!trial.pending && JSON.stringify(settled) === JSON.stringify(query)}
      />
    </div>
  `;
  return html`
    <${Page}
      title="Why job ${id} waits"
      above=${[
        ["Jobs", "/jobs"],
        [`Job ${id}`, `/jobs/${id}`],
      ]}
      badge=${view.data && html`<${State} state=${shownState(view.data)} />`}
      command=${ctl("why", id, wordsOf(query), flags({ hosts: query.hosts }))}
    >
      ${view.data?.outages?.map(outageNotice)}
      ${loaded(view, (why) => (why.waiting ? show(why) : nothingWaits))}
    <//>
  `;
}
