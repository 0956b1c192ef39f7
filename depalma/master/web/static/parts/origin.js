// The steps behind a result: what each has run, with what, and when.

import { useFetched } from "../core/api.js";
import { count, duration, number } from "../core/format.js";
import { html } from "../core/html.js";
import { href } from "../core/router.js";
import { ctl } from "../core/text.js";
import { dataText, projectFacts } from "./job-facts.js";
import { Picture } from "./job-graph.js";
import { Card, Facts, jobLink, loaded, tags, taskLink, when } from "./layout.js";

/** More would not be readable in a picture. */
export const MAX_STEPS = 100;
const MAX_NAMES = 10;

const code = (text) => text && html`<code>${text}</code>`;
const jobLinks = (ids) =>
  ids.length > 0 && html`<p class="names">${ids.map((id) => html`<a href=${href(`/jobs/${id}`)}>Job ${id}</a>`)}</p>`;

function tasksFact({ id, tasks: { total }, indices, items }) {
  const item = items.slice(0, MAX_NAMES).join(", ") + (items.length > MAX_NAMES ? ", …" : "");
  if (indices?.length === 1) return html`${taskLink(`${id}.${indices[0]}`)}${item && ` (${item})`}, one of ${number(total)}`;
  return indices ? `${number(indices.length)} of ${number(total)}${item && ` (${item})`}` : item || (total > 1 && number(total));
}

function runFact({ id, runs }) {
  const line = ({ job, tasks, started_at: start, finished_at: end }) => html`
    <p>
      ${runs.length > 1 && `${count(tasks, "task")}: `}
      ${job !== id && html`Reused from <a href=${href(`/jobs/${job}`)}>job ${job}</a>${start && ", which ran at "}`}
      ${start && html`${when(start)}${end && ` for ${duration(end - start)}`}`}
    </p>
  `;
  const known = runs.filter((run) => run.started_at || run.job !== id);
  return known.length > 0 && known.map(line);
}

/** Returns a step's code and packages. Those of an earlier step are not repeated. */
function softwareFacts(step, steps) {
  const key = ({ project, image, code_index }) => JSON.stringify([project, image, code_index]);
  const first = steps.find((other) => key(other) === key(step));
  if (!step.project && !step.image && !step.code_index) return {};
  if (first !== step) return { Software: `As in job ${first.id}` };
  return {
    ...projectFacts(step.project ?? {}),
    Image: step.image && html`${code(step.image.reference)} ${code(step.image.digest)}`,
    "Code log": step.code_index > 0 && html`<a href=${href(`/code/${step.code_index}`)}>Entry ${step.code_index}</a>`,
  };
}

function Step({ step, steps }) {
  const ofGraph = Object.entries(step.graph?.parameters ?? {}).map((entry) => entry.join("="));
  const facts = {
    Command: code(step.command),
    Tasks: tasksFact(step),
    Parameters: code([...ofGraph, step.argument !== step.items[0] && step.argument].filter(Boolean).join(" ")),
    "Takes from": jobLinks(step.takes),
    "Data sets": step.data.map(dataText).join("; "),
    Files: tags([...step.input_names, ...(step.own_files.length ? step.own_files : [step.each_file].filter(Boolean))]),
    "Read in place": tags(step.reads),
    Directory: code(step.cwd),
    Variables: tags(step.variables),
    ...softwareFacts(step, steps),
    "Only waited for": jobLinks(step.waited_for),
    Ran: runFact(step),
  };
  return html`
    <li>
      <div class="row">
        <b>${jobLink(step.id, step.name)}</b>
        <span class="muted">${[step.user && `By ${step.user}`, step.lack].filter(Boolean).join("; ")}</span>
      </div>
      <${Facts} facts=${facts} />
    </li>
  `;
}

export function Steps({ steps, isDrawn = true }) {
  const jobs = steps.map((step) => (step.state ? step : { ...step, name: `Job ${step.id}`, state: step.standing }));
  const edges = steps.flatMap(({ id, takes }) => takes.map((source) => ({ source, target: id, when: "ok" })));
  return html`
    ${isDrawn && steps.length > 1 && html`<${Picture} jobs=${jobs} edges=${edges} current=${steps.at(-1).id} />`}
    <ul class="list">
      ${steps.map((step) => html`<${Step} key=${step.id} step=${step} steps=${steps} />`)}
    </ul>
    <p class="muted">To make it again, write these steps as a graph: ${code(ctl("origin", steps.at(-1).id, "--output", "DIR"))}</p>
  `;
}

/** The card on the page of a job that has taken something from others. */
export function JobOrigin({ job }) {
  const mayTake = job.after?.length > 0 || job.asked?.data?.length > 0 || job.asked?.options?.some(({ field }) => field === "each_file");
  const view = useFetched(mayTake && "/v1/origin", { jobs: job.id, limit: MAX_STEPS }, job.state);
  if (!view.error && !(view.data?.steps.length > 1)) return null;
  // The page draws the job's dependencies already. Only a data set leads to jobs that are not among them.
  const show = ({ steps }) => html`<${Steps} steps=${steps} isDrawn=${steps.some(({ data }) => data.some((one) => one.made_by))} />`;
  return html`<${Card} title="How it was made" command=${ctl("origin", job.id)}>${loaded(view, show)}<//>`;
}
