// What a job asks for, as the fields of a form, as the JSON of the API, and as options of `depalmactl`.

import { exactDuration, exactSize, parseList, parseNumber, withUnit } from "../core/format.js";
import { flags } from "../core/text.js";
import TABLE from "../option-table.js"; // The master makes this module from its table of options.

const amount = { parse: parseNumber, show: String };
const KINDS = {
  text: { parse: String, show: String },
  texts: { parse: parseList, show: (words) => words.join(", ") },
  whole: amount,
  number: amount,
  // The master reads these texts, as `depalmactl` does.
  size: { parse: String, show: exactSize },
  duration: { parse: withUnit, show: exactDuration },
};

/** By the name of the option. `key` is its field in the API, and `unset` what an empty text means. */
export const OPTIONS = Object.fromEntries(TABLE.map((option) => [option.name, { ...option, ...KINDS[option.kind] }]));
// The leader pins an image that has nothing but its reference.
Object.assign(OPTIONS.image, { parse: (reference) => ({ reference }), show: ({ reference }) => reference });
// An empty field keeps the entry point of the image, so none is written as in a shell.
const EMPTY_WORD = /^(''|"")$/;
OPTIONS.entrypoint.parse = (program) => program.replace(EMPTY_WORD, "");
// These lists are one word of `depalmactl`, with commas.
for (const name of ["mail-type", "mail-user"]) OPTIONS[name].parse = (text) => parseList(text);

/** The options that `set` and `retry` change. */
export const REQUESTS = Object.keys(OPTIONS).filter((name) => OPTIONS[name].changeable);

/** Returns the text of an option for these fields of a job. */
export function textOf(name, fields) {
  const { key, show } = OPTIONS[name];
  const most = name === "memory" && fields.memory_max_bytes ? `..${show(fields.memory_max_bytes)}` : "";
  return fields[key] ? show(fields[key]) + most : "";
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
  // One size replaces a range, as with `--memory`.
  return { ...("memory" in texts && { memory_max_bytes: 0 }), ...Object.fromEntries(Object.entries(texts).map(parsed)) };
}

/** Returns the words of `depalmactl` for the same texts. */
export function optionWords(texts) {
  return Object.entries(texts).flatMap(([name, given]) => {
    const { parse, unset } = OPTIONS[name];
    if (!given.trim()) return [`--${name}`, String(unset)];
    if (name === "entrypoint") return [`--${name}`, parse(given.trim())];
    return flags({ [name]: parse === parseList ? parseList(given) : given.trim() });
  });
}

/**
 * Returns the `fields` of a form with what a job has now, or with `suggested` texts, and a function `edited` that
 * picks from the form's values those that differ from the job's.
 */
export function optionsForm(names, job = {}, suggested = {}) {
  const further = Object.fromEntries((job.asked?.options ?? []).map(({ field, value }) => [field, value]));
  const before = (name) => textOf(name, { ...job, ...job.asked, ...further });
  const field = (name) => {
    const { key, label, placeholder } = OPTIONS[name];
    return { name, key, label, placeholder, short: true, value: suggested[name] ?? before(name) };
  };
  const edited = (values) => names.filter((name) => values[name].trim() !== before(name).trim());
  const texts = (values) => Object.fromEntries(edited(values).map((name) => [name, values[name]]));
  return { fields: names.map(field), edited: texts };
}
