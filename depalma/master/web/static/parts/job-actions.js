// What can be done to jobs.

import { post } from "../core/api.js";
import { capital, count, isoTime, number } from "../core/format.js";
import { ctl, flags } from "../core/text.js";
import { choiceOfReaders } from "./actions.js";
import { optionsForm, optionWords, parseOptions, REQUESTS } from "./job-options.js";

/** What each action on jobs means. Which of them are possible is in a job's `actions`. */
export const JOB_CONTROL = {
  retry: "Tasks that have not succeeded run again. Those that have are kept.",
  hold: "No more tasks start until you release the job. Running tasks go on.",
  release: "Held tasks may start again.",
  suspend: "Running tasks stand still and keep their place until they are resumed, and no others start.",
  resume: "Suspended tasks go on.",
  cancel: "Running tasks are killed and waiting ones never start.",
};

const PAST = {
  retry: "queued again",
  hold: "held",
  release: "released",
  suspend: "suspended",
  resume: "resumed",
  cancel: "cancelled",
  set: "changed",
};

const wording = (verb, what) => ({
  title: `${capital(verb)} ${what}`,
  verb: `${capital(verb)} ${what}`,
  about: JOB_CONTROL[verb],
  danger: verb === "cancel",
});

export const named = (ids) => (ids.length === 1 ? `job ${ids[0]}` : count(ids.length, "job"));

function outcomeOf(verb, ids, { changed, cancelled, warnings = [], not_done: reasons = [] }) {
  const done = (changed ?? cancelled).filter((id) => ids.includes(id)).length;
  const what = ids.length > 1 ? `${number(done)} of ${named(ids)} were` : `Job ${ids[0]} was${done ? "" : " not"}`;
  return { message: `${what} ${PAST[verb]}.`, warnings: [...reasons, ...warnings], failed: !done };
}

export const controlJobs = (verb, ids, done) => ({
  ...wording(verb, named(ids)),
  command: () => ctl(verb, ids),
  request: () => ({ path: `/v1/jobs/${verb}`, body: { jobs: ids } }),
  outcome(answer) {
    done?.();
    return outcomeOf(verb, ids, answer);
  },
});

// Without any changes, there is nothing for the masters to parse.
const changesOf = (texts) => (Object.keys(texts).length ? parseOptions(texts) : undefined);

/** For one job, the form shows what that `job` asks for, or `suggested` texts. */
export function retryJobs(ids, { job, suggested, done }) {
  const { fields, edited } = optionsForm(REQUESTS, job, suggested);
  return {
    ...controlJobs("retry", ids, done),
    fields: job ? fields : fields.map((field) => ({ ...field, placeholder: "As before" })),
    command: (values) => ctl("retry", ids, optionWords(edited(values))),
    request: (values) => ({
      path: "/v1/jobs/retry",
      body: { jobs: ids, cancelled: true, changes: changesOf(edited(values)) },
    }),
  };
}

export function searchCommand({ q, ended_since: since, until, archive, ...filters }) {
  const options = flags({ all: !since, since: isoTime(since), until: isoTime(until), ...filters });
  return ctl("jobs", options, q?.startsWith("-") ? "--" : [], q || []);
}

/**
 * All that a search finds, but for the ids in `without`, and for jobs submitted after `newest`: nobody has seen those.
 * The dry run counts them.
 */
export const controlFound = (verb, { search, newest }, without, done) => ({
  ...wording(verb, "selected jobs"),
  command: () => (without.length ? "" : searchCommand({ ...search, do: verb })), // No command leaves jobs out.
  request: () => ({ path: "/v1/jobs/bulk", body: { action: verb, search, newest, without } }),
  outcome({ changed, matched, not_done: warnings }) {
    done();
    return { message: `${number(changed)} of ${count(matched, "job")} were ${PAST[verb]}.`, warnings, failed: !changed };
  },
});

/** The request and the outcome of an action that changes a job. `fieldsOf(values)` is null if nothing differs. */
export const settingJob = (id, fieldsOf) => ({
  request(values) {
    const fields = fieldsOf(values);
    return fields && { path: "/v1/jobs/set", body: { jobs: [id], ...fields } };
  },
  outcome: (answer) => outcomeOf("set", [id], answer),
});

export const pruneTask = (id) => ({
  title: `Prune task ${id}`,
  verb: "Prune",
  about: "It keeps its files and values, and its job does not fail.",
  command: () => ctl("prune", id),
  request: () => ({ path: "/v1/tasks/prune", body: { tasks: [id] } }),
  outcome: ({ pruned }) =>
    pruned.length
      ? { message: `Task ${id} is being pruned.` }
      : { message: `Task ${id} was not pruned: it has ended, or is being stopped.`, failed: true },
});

/** Keeps a job, or takes that back if it is kept. */
export function toggleKeeping({ id, asked }) {
  const isKept = (asked?.options ?? []).some(({ field, value }) => field === "keep" && value);
  const verb = isKept ? "Stop keeping" : "Keep";
  return {
    title: `${verb} job ${id}`,
    verb,
    about: isKept
      ? "Its results may then be deleted like those of any other job of its age."
      : "Its outputs, or else all files that its tasks leave, stay with its checkpoint and code until you remove them. They count towards its user's quota.",
    command: () => ctl("set", id, flags({ keep: !isKept, "no-keep": isKept })),
    ...settingJob(id, () => ({ changes: { keep: !isKept } })),
    async outcome(answer) {
      while (answer.storing?.length) answer = await post("/v1/jobs/set", { jobs: [id], changes: { keep: true } });
      return outcomeOf("set", [id], answer);
    },
  };
}

export function setReaders({ id, readers }) {
  const { request, outcome } = settingJob(id, (names) => ({ changes: { readers: names } }));
  const about = "They may read its command, output, results and files, but not its variables, inputs or data sets.";
  return { ...choiceOfReaders(`job ${id}`, { readers, about, words: ["set", id], request }), outcome };
}

export function editJob(job) {
  const requests = optionsForm(REQUESTS.filter((name) => name !== "priority"), job);
  const others = optionsForm(["priority", "name", "tag"], job);
  const limit = !job.actions.includes("raise_priority") && `Up to ${Math.max(0, job.priority)}.`;
  const withLimit = (field) => (field.name === "priority" && limit ? { ...field, hint: limit } : field);
  return {
    title: `Edit job ${job.id}`,
    verb: "Save",
    fields: [...requests.fields, ...others.fields.map(withLimit)],
    command(values) {
      const { tag, ...texts } = { ...requests.edited(values), ...others.edited(values) };
      const tagWords = tag?.trim() ? optionWords({ tag }) : flags({ "no-tags": tag != null });
      return ctl("set", job.id, optionWords(texts), tagWords);
    },
    ...settingJob(job.id, (values) => {
      const fields = { ...parseOptions(others.edited(values)), changes: changesOf(requests.edited(values)) };
      return Object.values(fields).some((value) => value !== undefined) ? fields : null;
    }),
  };
}
