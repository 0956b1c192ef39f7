// What can be done to jobs.

import { post } from "../core/api.js";
import { capital, count, number, parseList } from "../core/format.js";
import { ctl, flags } from "../core/text.js";
import { FINAL } from "./state.js";

const unfinished = (job) => !FINAL.includes(job.state);

export const JOB_CONTROL = {
  retry: {
    about: "Tasks that failed, timed out or were lost are queued again.",
    fits: (job) => job.tasks.failed + job.tasks.lost > 0 && job.state !== "cancelled" && !job.archived,
  },
  hold: {
    about: "No more tasks start until the release. Running ones go on.",
    fits: (job) => unfinished(job) && job.tasks.queued > 0 && !job.held,
  },
  release: {
    about: "Held tasks may start again.",
    fits: (job) => job.held,
  },
  suspend: {
    about: "Running tasks stand still and keep their place until they are resumed.",
    fits: (job) => job.tasks.running > 0 && job.state !== "suspended",
  },
  resume: { about: "Suspended tasks go on.", fits: (job) => job.state === "suspended" },
  cancel: { about: "Running tasks are killed and waiting ones never start. This cannot be undone.", fits: unfinished },
};

const wording = (verb, what) => ({
  title: `${capital(verb)} ${what}`,
  verb: `${capital(verb)} ${what}`,
  about: JOB_CONTROL[verb].about,
  danger: verb === "cancel",
});

export const controlJobs = (verb, ids, done) => ({
  ...wording(verb, ids.length === 1 ? `job ${ids[0]}` : count(ids.length, "job")),
  command: () => ctl(verb, ids),
  async run() {
    const { changed, cancelled } = await post(`/v1/jobs/${verb}`, { jobs: ids });
    done?.();
    return {
      message: `${capital(verb)}: ${number((changed ?? cancelled).length)} of ${count(ids.length, "job")} changed.`,
    };
  },
});

export function searchCommand({ q, archive, ...filters }) {
  return ctl("search", flags({ ...filters, archive: Boolean(archive) }), q?.startsWith("-") ? "--" : [], q || []);
}

/** All that a search finds, but for jobs submitted after `newest`: nobody has seen those. */
export const controlFound = (verb, { search, newest, total }, done) => ({
  ...wording(verb, count(total, "job")),
  command: () => searchCommand({ ...search, do: verb }),
  async run() {
    const answer = await post("/v1/jobs/bulk", { action: verb, search, newest });
    done();
    const refused = answer.not_allowed ? ` Not yours to change: ${number(answer.not_allowed)}.` : "";
    return {
      message: `${capital(verb)}: ${number(answer.changed)} of ${count(answer.matched, "job")} changed.${refused}`,
    };
  },
});

export function editJob(job) {
  const changes = (values) => ({
    name: values.name === job.name ? undefined : values.name,
    priority: Number(values.priority) === job.priority ? undefined : Number(values.priority),
    tags: values.tags === job.tags.join(", ") ? undefined : parseList(values.tags),
  });
  return {
    title: `Edit job ${job.id}`,
    verb: "Save",
    fields: [
      { name: "name", label: "Name", value: job.name, required: Boolean(job.name) },
      {
        name: "priority",
        label: "Priority",
        value: job.priority,
        type: "number",
        required: true,
        hint: "Higher runs first.",
      },
      { name: "tags", label: "Tags", value: job.tags.join(", "), hint: "With commas between them." },
    ],
    command(values) {
      const { tags, ...others } = changes(values);
      return ctl("set", job.id, flags({ ...others, tag: tags, "no-tags": tags?.length === 0 }));
    },
    run: (values) => post("/v1/jobs/set", { jobs: [job.id], ...changes(values) }),
  };
}
