// States of jobs, tasks, hosts, GPUs and masters: always an icon and a word, and a tone only besides.

import { capital, count, duration, NOTHING, number, percent, percentDone } from "../core/format.js";
import { html } from "../core/html.js";
import { now } from "../core/live.js";
import STATES from "../state-table.js"; // The master makes this module from its table of states.
import { Icon } from "./icon.js";

const LOOKS = {
  ...Object.fromEntries(Object.entries(STATES).map(([state, { tone, icon }]) => [state, [tone, icon]])),
  cannot_start: ["bad", "stop"],
  ran: ["good", "check"],
  reused: ["good", "copy"],
  mostly_good: ["warn", "check"],
  up: ["good", "check"],
  working: ["busy", "play"],
  idle: ["good", "check"],
  suspect: ["warn", "alert"],
  lagging: ["warn", "clock"],
  kicked: ["bad", "cross"],
  draining: ["warn", "drain"],
  drained: ["warn", "pause"],
  owner: ["owner", "person"],
  down: ["off", "stop"],
  free: ["good", "check"],
  shared: ["busy", "ring"],
  taken: ["busy", "play"],
  busy: ["warn", "person"],
  kept: ["owner", "lock"],
  away: ["off", "stop"],
  leader: ["busy", "crown"],
  follower: ["good", "check"],
  candidate: ["warn", "clock"],
  unreachable: ["bad", "alert"],
};

/** The states of tasks and jobs that are of these kinds, in the order of the kinds. */
export const statesOf = (...kinds) => kinds.flatMap((kind) => Object.keys(STATES).filter((state) => STATES[state].kind === kind));
const countsOf = (...kinds) => [...new Set(statesOf(...kinds).map((state) => STATES[state].counted_as))];

export const RUNNING = statesOf("active");
export const WAITING = statesOf("waiting");
export const FAILED = statesOf("failure");
export const FINAL = statesOf("success", "cut_short", "failure", "withdrawn");
/** What the tasks of a job are counted by, in the order in which they are drawn. */
export const COUNTED = [...countsOf("success", "cut_short", "failure", "withdrawn"), "running", "queued"];
const FAILURE_COUNTS = countsOf("failure");

const look = (state) => LOOKS[state] ?? ["idle", "ring"];
export const toneOf = (state) => look(state)[0];
export const iconOf = (state) => look(state)[1];
export const wordOf = (state) => (state === "owner" ? "owner present" : state.replaceAll("_", " "));

export const State = ({ state, children }) => html`
  <span class="state ${toneOf(state)}">
    <${Icon} name=${iconOf(state)} />
    ${children ?? capital(wordOf(state))}
  </span>
`;

export const shownState = (job) => (job.never_starts && job.state === "queued" ? "cannot_start" : job.state);

/** Where steps are compared, a job of which no task had to run says so. */
export const shownJobState = (job) =>
  job.state === "succeeded" && job.tasks.reused > 0 && job.tasks.reused === job.tasks.total ? "reused" : shownState(job);

/** A host is suspect when it is silent, and when it fails a check of its health: users need to know which. */
export const HostState = ({ host: { state, failed_check } }) =>
  html`<${State} state=${state}>${failed_check ? "Unhealthy" : null}<//>`;

/** Counts by state, in words: the legend of a bar or a map. */
export const Counts = ({ counts, states = Object.keys(counts) }) => html`
  <div class="legend">
    ${states
      .filter((state) => counts[state])
      .map((state) => html`<${State} state=${state}>${number(counts[state])} ${wordOf(state)}<//>`)}
  </div>
`;

export const doneTasks = (tasks) => tasks.total - tasks.queued - tasks.running;
export const failedTasks = (tasks) => FAILURE_COUNTS.reduce((sum, count) => sum + tasks[count], 0);

/** Returns the estimated time until the end; nothing if there is no estimate, or it has proved wrong. */
export const remaining = (progress) => (progress?.ends_at > now() ? duration(Math.ceil(progress.ends_at - now())) : "");

const timeLeft = (progress) => remaining(progress) && ` · ${remaining(progress)} left`;

/** How far a task says that it is. */
export function Reported({ state, progress }) {
  if (progress?.fraction == null) return NOTHING;
  const words = percentDone(progress.fraction) + timeLeft(progress);
  return html`<${Meter} value=${progress.fraction} of=${1} tone=${toneOf(state)}>${words}<//>`;
}

/** Only work that is done fills the bar: tasks that have ended, and what running ones have reported. */
export function Progress({ job }) {
  const { tasks, progress, calls } = job;
  if (calls) {
    return html`
      <span class="gauge">
        <span>${count(calls.succeeded + calls.failed + calls.cancelled, "call")}${tasks.running > 0 && ` · ${count(tasks.running, "worker")}`}</span>
        ${calls.failed > 0 && html`<${State} state="failed">${number(calls.failed)} failed<//>`}
      </span>
    `;
  }
  if (tasks.total === 1 && tasks.running && progress?.fraction != null) return html`<${Reported} ...${job} />`;
  const done = doneTasks(tasks);
  const failed = failedTasks(tasks);
  const present = COUNTED.filter((state) => tasks[state]);
  const words = present.map((state) => `${number(tasks[state])} ${state}`).join(", ") || "no tasks";
  const filled = { ...tasks, queued: 0, running: (progress?.fraction ?? 0) * tasks.total - done };
  const isReported = tasks.running > 0 && filled.running > 0.001; // The fraction is rounded.
  const amount = isReported ? percentDone(progress.fraction) : `${number(done)}/${number(tasks.total)}`;
  const width = (state) => `${(100 * filled[state]) / tasks.total}%`;
  const part = (state) => html`<i class=${toneOf(state)} style=${{ width: width(state) }} />`;
  return html`
    <span class="gauge" title=${words}>
      <span class="bar" role="img" aria-label=${words}>${present.filter((state) => filled[state] > 0).map(part)}</span>
      <span>${amount}${timeLeft(progress)}</span>
      ${failed > 0 && tasks.total > 1 && html`<${State} state="failed">${number(failed)} failed<//>`}
    </span>
  `;
}

export function Meter({ value, of = 100, tone = "busy", children }) {
  const share = of ? Math.min(100, (100 * value) / of) : 0;
  return html`
    <span class="gauge">
      <span class="bar">
        ${share > 0 && html`<i class=${tone} style=${{ width: `${share}%` }} />`}
      </span>
      <span>${children ?? percent(share)}</span>
    </span>
  `;
}
