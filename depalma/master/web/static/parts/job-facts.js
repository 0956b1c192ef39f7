// What a job is, what it asked for, and what it uses.

import { capital, count, duration, figure, number, percent, percentDone, size, sum } from "../core/format.js";
import { html } from "../core/html.js";
import { href } from "../core/router.js";
import { ctl } from "../core/text.js";
import { checkpointFact } from "./checkpoint.js";
import { gpuUseText } from "./gpu-use.js";
import { codeFact } from "./job-code.js";
import { elapsed, runTime } from "./job-columns.js";
import { CONDITIONS } from "./job-graph.js";
import { Card, CopyButton, Facts, hostLink, momentLink, tags, when } from "./layout.js";
import { doneTasks, FINAL, Meter, remaining } from "./state.js";

const MAX_LINKS = 20;

const graphFact = (id, { name, step, parameters, first_job: graph }) => html`
  <a href=${href(`/jobs/${id}/graph`)}>${name || `Of job ${graph}`}</a>, step ${step}
  ${tags(Object.entries(parameters).map((pair) => pair.join("=")))}
`;

const Vital = ({ label, value, share, warns, children }) => html`
  <div>
    <span class="muted">${label}</span>
    <strong>${value}</strong>
    ${share != null && html`<${Meter} value=${share} of=${1} tone=${warns && share > 0.9 ? "warn" : "busy"}>${""}<//>`}
    <small>${children}</small>
  </div>
`;

function progressVital({ progress, tasks, calls }) {
  if (calls) return html`<${Vital} label="Workers" value=${number(tasks.running)}>${number(tasks.queued)} more are asked for<//>`;
  const share = progress?.fraction ?? (tasks.total > 1 ? doneTasks(tasks) / tasks.total : null);
  if (share == null) return null;
  const note = remaining(progress)
    ? html`Ends in about ${remaining(progress)}, at ${when(progress.ends_at)}`
    : tasks.total > 1 && `${number(doneTasks(tasks))} of ${count(tasks.total, "task")} ended`;
  return html`<${Vital} label="Progress" value=${percentDone(share)} share=${share}>${note}<//>`;
}

function timeVital(job) {
  const { asked, time_left_s: left, tasks } = job;
  const limit = asked.timeout_s;
  let note = limit ? `The limit is ${duration(limit)}` : "No time limit";
  const whose = tasks.running > 1 ? " for the oldest task" : "";
  if (left != null) note = `${duration(Math.floor(left))} left of ${duration(limit)}${whose}`;
  const share = left == null ? null : 1 - left / limit;
  return html`<${Vital} label="Run time" value=${runTime(job)} share=${share} warns>${note}<//>`;
}

function usageVitals({ asked, uses }) {
  const { given_cpus: cpus, memory_limit_bytes: limit } = uses;
  // In a range or among alternatives, other limits are what the job has asked for.
  const isChanged = limit !== asked.memory_bytes && !asked.memory_max_bytes && !asked.alternatives.length;
  const later = asked.memory_bytes ? size(asked.memory_bytes) : "none";
  return html`
    <${Vital} label="CPUs in use" value=${number(uses.cpus)} share=${uses.cpus / cpus}>It was given ${figure(cpus)}<//>
    <${Vital}
      label=${uses.tasks > 1 ? "Memory of the largest task" : "Memory in use"}
      value=${size(uses.max_memory_bytes)}
      share=${limit ? uses.max_memory_bytes / limit : null}
      warns
    >
      ${limit ? `The limit is ${size(limit)}` : "No limit"}${isChanged && `; ${later} from the next start`}
    <//>
    ${uses.gpu && gpuVital(uses.gpu, asked)}
  `;
}

function gpuVital({ busy_percent: busy, ...use }, asked) {
  return html`
    <${Vital} label="GPU in use" value=${busy == null ? "Unknown" : percent(busy)} share=${busy && busy / 100}>
      ${gpuUseText(use, asked.idle_gpu_s)}
    <//>
  `;
}

/** How far a running job is, and how near to its limits. */
export function Vitals({ job }) {
  if (!job.asked || !job.tasks.running) return null;
  return html`<div class="card vitals">${progressVital(job)}${timeVital(job)}${job.uses && usageVitals(job)}</div>`;
}

/** Links to jobs `{job, task, when, each, files, best}`. */
function jobLinks(links) {
  const link = ({ job, task, when, each, files, best }) => html`
    <span>
      <a href=${href(task == null ? `/jobs/${job}` : `/tasks/${job}.${task}`)}>${task == null ? `Job ${job}` : `Task ${job}.${task}`}</a>
      ${when && ` ${CONDITIONS[when]}`}${each && ", task by task"}${best && `, the best by ${best}`}${files && ", for its files"}
    </span>
  `;
  const more = links.length > MAX_LINKS && `and ${number(links.length - MAX_LINKS)} more`;
  return links.length > 0 && html`<p class="names">${links.slice(0, MAX_LINKS).map(link)}${more}</p>`;
}

const code = (text) => text && html`<code>${text}</code>`;

function hostedFact(blobs) {
  if (!blobs.length) return null;
  const absent = blobs.find((blob) => blob.size_bytes == null);
  if (absent) return `No master and no connected host has some of it; ${absent.problem}.`;
  if (blobs.some(({ hosts }) => !hosts.length)) return "Some of it is only in the caches of hosts.";
  const hosts = [...new Set(blobs.flatMap((blob) => blob.hosts))].sort().join(", ");
  const warning = blobs.some((blob) => blob.missing_copies) ? " It has too few copies." : "";
  const why = blobs.every((blob) => blob.awaits_masters) ? "until the masters have it" : "instead of the masters";
  return `${size(sum(blobs.map((blob) => blob.size_bytes)))} is kept on ${hosts} ${why}.${warning}`;
}

const lifetimeLine = ({ things, how_long }) => html`<p>${capital(things)}: ${how_long}</p>`;

export function Details({ job }) {
  const line = job.command_line || job.command;
  const facts = {
    [capital(job.kind)]: html`<div class="copyable">${code(line)}<${CopyButton} text=${line} label="Copy it" /></div>`,
    User:
      job.submitted_by && job.submitted_by !== job.user ? `${job.user}, submitted by ${job.submitted_by}` : job.user,
    Submitted: momentLink(job.submitted_at),
    Waited: elapsed(job.submitted_at, job.started_at ?? job.finished_at),
    "Waited to go on": job.paused_since ? elapsed(job.paused_since - job.paused_s) : job.paused_s >= 1 && duration(job.paused_s),
    "Run time": job.started_at && runTime(job),
    "Exit code": FINAL.includes(job.state) && job.exit_code?.toString(),
    Needs: jobLinks(job.after ?? []),
    Graph: job.graph && graphFact(job.id, job.graph),
    "Needed by": jobLinks((job.dependents ?? []).map((id) => ({ job: id }))),
    Parent: job.parent && html`<a href=${href(`/tasks/${job.parent}`)}>Task ${job.parent}</a>`,
    "Nested jobs": jobLinks((job.children ?? []).map((id) => ({ job: id }))),
    [job.tasks.total === 1 ? "Checkpoint" : "First task's checkpoint"]: checkpointFact(job),
    Data: hostedFact(job.kept_on_hosts ?? []),
    Tags: tags(job.tags),
    Code: job.code_index > 0 && html`<a href=${href(`/code/${job.code_index}`)}>Entry ${job.code_index}</a>`,
    Open: job.open && "More tasks may be added.",
    Stays: job.lifetimes?.length > 0 && job.lifetimes.map(lifetimeLine),
  };
  return html`<${Card} title="Details" command=${ctl("show", job.id)}><${Facts} facts=${facts} /><//>`;
}

const resourceWords = (resources) => Object.entries(resources ?? {}).map(([name, amount]) => `${name}=${amount}`);

function alternativeText({ cpus = 1, memory_bytes: memory, gpus, gpu_memory_bytes: gpuMemory, gpu_model, resources }, size) {
  const cards = [gpus && count(gpus, "GPU"), gpuMemory && `${size(gpuMemory)} of GPU memory`, gpu_model];
  const words = [count(cpus, "CPU"), memory && size(memory), ...cards, ...resourceWords(resources)];
  return words.filter(Boolean).join(", ");
}

export function projectFacts({ name, git_commit: commit, git_dirty: dirty, source, environment, ...project }) {
  const short = (digest) => code(digest?.slice(0, 12));
  const python = project.python && `Python ${project.python}, `;
  const packages = count(project.package_count ?? 0, "package");
  const origin = project.packages_from && ` from ${project.packages_from}`;
  return {
    Project: name,
    "Git commit": commit && html`${short(commit)}${dirty && " with uncommitted changes"}`,
    Snapshot: short(source?.digest),
    Environment: environment && html`${python}${packages}${origin} ${short(environment.digest)}`,
    Python: code(project.interpreter),
  };
}

/** How the value of an option is shown, by its kind. */
const SHOWN = {
  moment: when, texts: tags, wholes: tags,
  switch: (isOn) => (isOn ? "Yes" : "No"),
  counts: (counts) => tags(resourceWords(counts)),
};

const ROUNDED = { size, duration };

/** Returns what a job asks for, by label. `formats` shows the values of some kinds. */
export function askedFacts({ id, asked, priority, finished_at }, formats = ROUNDED) {
  const { size, duration } = formats;
  const ceiling = asked.memory_max_bytes ? `, and up to ${size(asked.memory_max_bytes)} if needed` : "";
  const facts = {
    CPUs: String(asked.cpus),
    Memory: asked.memory_bytes ? size(asked.memory_bytes) + ceiling : "No limit",
    GPUs: asked.gpus,
    "GPU memory": asked.gpu_memory_bytes && (asked.gpus ? "At least " : "") + size(asked.gpu_memory_bytes),
    "GPU model": asked.gpu_model,
    "Idle GPU": asked.idle_gpu_s && `At most ${duration(asked.idle_gpu_s)}`,
    Resources: tags(resourceWords(asked.resources)),
    "Or else": asked.alternatives.map((one) => alternativeText(one, size)).join("; or "),
    "Time limit": asked.timeout_s ? duration(asked.timeout_s) : "No limit",
    "Idle limit": asked.idle_s && duration(asked.idle_s),
    Terminal: asked.terminal && !finished_at && code(ctl("attach", id)),
    Priority: priority,
    Group: asked.group,
    Host: asked.on_host && hostLink(asked.on_host),
    "Host labels": tags(asked.labels),
    Retries: asked.retries,
    "At once": asked.max_running && `At most ${count(asked.max_running, "task")}`,
    Hosts: asked.hosts && `${asked.hosts} at once, one task on each`,
    "Start together": !asked.hosts && asked.gang && (asked.gang < 0 ? "All tasks" : count(asked.gang, "task")),
    Directory: code(asked.cwd),
    Image: code(asked.image?.reference),
    "Image digest": code(asked.image?.digest),
    "Added packages": asked.image?.packages?.join(", "),
    ...projectFacts(asked.project ?? {}),
    "Data sets": asked.data?.map(dataText).join("; "),
    Inputs: asked.inputs_bytes && html`${tags(asked.inputs)}${size(asked.inputs_bytes)} packed`,
    "Result files": asked.outputs.includes("**") ? "All files that it writes" : tags(asked.outputs),
  };
  for (const { label, kind, value } of asked.options ?? []) facts[label] = (formats[kind] ?? SHOWN[kind] ?? String)(value);
  return facts;
}

/** The calls of a job with `durable=False`. */
export function Calls({ job: { id, calls } }) {
  if (!calls) return null;
  const facts = {
    Succeeded: number(calls.succeeded),
    Failed: calls.failed > 0 && number(calls.failed),
    Cancelled: calls.cancelled > 0 && number(calls.cancelled),
    "Last failures": calls.last_failures.length > 0 && calls.last_failures.map((line) => html`<p>${code(line)}</p>`),
  };
  return html`
    <${Card} title="Calls" command=${ctl("show", id)}>
      <${Facts} facts=${facts} />
      <p class="note">
        This job is not durable: each task only holds a worker, to which the program sends its calls.
        ${!calls.is_final && " These are tries, counted about every ten seconds."}
      </p>
    <//>
  `;
}

export function Asked({ job }) {
  const title = job.tasks.total > 1 ? "Each task asks for" : "Asked for";
  return job.asked && html`<${Card} title=${title}><${Facts} facts=${{ ...askedFacts(job), Code: codeFact(job) }} /><//>`;
}

export function dataText({ name, version, path: place, hub }) {
  return `${name}, ${hub ? `commit ${hub.commit.slice(0, 12)}` : `version ${version}`}${place ? ` at ${place}` : ""}`;
}
