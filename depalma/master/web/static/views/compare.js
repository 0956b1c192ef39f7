// Several jobs in one view: their curves overlaid, their tasks ranked, and what differs between them.

import { useAnswers } from "../core/answers.js";
import { count } from "../core/format.js";
import { html } from "../core/html.js";
import { setQuery } from "../core/router.js";
import { jobTitle } from "../parts/job-columns.js";
import { Differences } from "../parts/job-differences.js";
import { MAX_COMPARED } from "../parts/job-selection.js";
import { jobLink, loaded, Notice, Page, Problem, tags } from "../parts/layout.js";
import { Swatch } from "../parts/plot.js";
import { lookOfJob, Sweep } from "../parts/sweep.js";

/** Returns the ids of `3,7`, in rising order; none if the text is anything else, or has too many. */
function idsOf(text) {
  const words = [...new Set(text.split(/[\s,]+/).filter(Boolean))];
  const isValid = words.length <= MAX_COMPARED && words.every((word) => /^[1-9]\d{0,14}$/.test(word));
  return isValid ? words.map(Number).sort((one, other) => one - other) : [];
}

function JobsField({ text }) {
  const submit = (event) => {
    event.preventDefault();
    // The other jobs may not report the number that these are sorted by.
    setQuery({ jobs: event.target.elements.jobs.value, sort: null, offset: null });
  };
  return html`
    <form class="row" onSubmit=${submit}>
      <input key=${text} name="jobs" class="narrow" aria-label="Numbers of the jobs" defaultValue=${text} />
      <button>Compare</button>
    </form>
  `;
}

function Legend({ jobs }) {
  const entry = (job) => html`
    <span>
      <${Swatch} look=${lookOfJob(jobs, job.id)} />${jobLink(job.id, jobTitle(job))}${job.archived && tags(["archived"])}
    </span>
  `;
  return html`<div class="row compared">${jobs.map(entry)}</div>`;
}

/** A job that is gone, or closed to the user, is named and does not keep the others from being compared. */
function Comparison({ ids, query, me }) {
  const answers = useAnswers(ids.map((id) => ({ route: `/v1/jobs/${id}`, watched: true })));
  const found = answers.flatMap(({ data }) => data ?? []);
  const jobs = found.filter((job) => me.mayRead(job));
  const closed = (job) => html`<${Notice}>Job ${job.id} is left out, because you may not read its results.<//>`;
  const show = () => html`
    ${answers.map(({ error }) => html`<${Problem} error=${error} />`)}
    ${found.filter((job) => !jobs.includes(job)).map(closed)}
    ${jobs.length > 1 && html`<${Legend} jobs=${jobs} />`}
    ${jobs.length > 0 && html`<${Sweep} jobs=${jobs} query=${query} />`}
    ${jobs.length > 1 && html`<${Differences} jobs=${jobs} />`}
  `;
  return loaded({ data: answers.every(({ data, error }) => data || error) }, show);
}

export default function Compare({ query, me }) {
  const text = query.jobs ?? "";
  const ids = idsOf(text);
  const title = `Compare ${ids.length ? count(ids.length, "job") : "jobs"}`;
  return html`
    <${Page} title=${title} above=${[["Jobs", "/jobs"]]} actions=${html`<${JobsField} text=${text} />`}>
      ${ids.length
        ? html`<${Comparison} key=${ids.join()} ids=${ids} query=${query} me=${me} />`
        : html`<${Notice} tone="idle">Enter the numbers of up to ${MAX_COMPARED} jobs, such as 3,7, or tick jobs in the list.<//>`}
    <//>
  `;
}
