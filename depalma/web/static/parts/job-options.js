// What a job asks for, as the fields of a form, as the JSON of the API, and as options of `depalmactl`.

import { exactDuration, exactSize, parseDuration, parseList, parseNumber, parseSize } from "../core/format.js";
import { flags } from "../core/text.js";

const text = { parse: String, show: String, unset: "" };
const amount = { parse: parseNumber, show: String, unset: 0 };
const list = { parse: parseList, show: (words) => words.join(", "), unset: [] };

/** By the name of the option. `key` is its field in the API, and `unset` what an empty text means. */
export const OPTIONS = {
  cpus: { ...amount, label: "CPUs", key: "cpus", unset: 1, placeholder: "1" },
  memory: { label: "Memory", key: "memory_bytes", parse: parseSize, show: exactSize, unset: 0, placeholder: "No limit" },
  gpus: { ...amount, label: "GPUs", key: "gpus", placeholder: "0" },
  "gpu-memory": {
    label: "GPU memory",
    key: "gpu_memory_bytes",
    parse: parseSize,
    show: exactSize,
    unset: 0,
    placeholder: "Any",
  },
  "gpu-model": { ...text, label: "GPU model", key: "gpu_model", placeholder: "Any" },
  timeout: {
    label: "Time limit",
    key: "timeout_s",
    parse: parseDuration,
    show: exactDuration,
    unset: 0,
    placeholder: "No limit",
  },
  group: { ...text, label: "Group", key: "group", placeholder: "Any" },
  label: { ...list, label: "Host labels", key: "labels", placeholder: "Any" },
  priority: { ...amount, label: "Priority", key: "priority", placeholder: "0" },
  retries: { ...amount, label: "Retries", key: "retries", placeholder: "0" },
  name: { ...text, label: "Name", key: "name" },
  tag: { ...list, label: "Tags", key: "tags" },
  user: { ...text, label: "User", key: "user" },
  output: { ...list, label: "Result files", key: "outputs", placeholder: "Such as *.png" },
  cwd: { ...text, label: "Directory", key: "cwd", placeholder: "A new one" },
};

/** The options that `set` and `retry` change. */
export const REQUESTS = [
  "cpus", "memory", "gpus", "gpu-memory", "gpu-model", "timeout", "group", "label", "priority", "retries",
];

/** Returns the text of an option for these fields of a job. */
export function textOf(name, fields) {
  const { key, show } = OPTIONS[name];
  return fields[key] ? show(fields[key]) : "";
}

/** Returns the fields of the API for texts by the name of their option. */
export function parseOptions(texts) {
  const parsed = ([name, given]) => {
    const { label, key, parse, unset } = OPTIONS[name];
    try {
      return [key, given.trim() ? parse(given.trim()) : unset];
    } catch (error) {
      throw new Error(`${label}: ${error.message}`);
    }
  };
  return Object.fromEntries(Object.entries(texts).map(parsed));
}

/** Returns the words of `depalmactl` for the same texts. */
export function optionWords(texts) {
  return Object.entries(texts).flatMap(([name, given]) => {
    const { parse, unset } = OPTIONS[name];
    if (!given.trim()) return [`--${name}`, String(unset)];
    return flags({ [name]: parse === parseList ? parseList(given) : given.trim() });
  });
}

/**
 * Returns the `fields` of a form with what a job has now, or with `suggested` texts, and a function `edited` that
 * picks from the form's values those that differ from the job's.
 */
export function optionsForm(names, job = {}, suggested = {}) {
  const before = (name) => textOf(name, { ...job, ...job.asked });
  const field = (name) => {
    const { label, placeholder } = OPTIONS[name];
    return { name, label, placeholder, short: true, value: suggested[name] ?? before(name) };
  };
  const edited = (values) => names.filter((name) => values[name] !== before(name)).map((name) => [name, values[name]]);
  return { fields: names.map(field), edited: (values) => Object.fromEntries(edited(values)) };
}
