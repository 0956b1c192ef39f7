// Submitting a command or a script, and submitting a job again.

import { capital, parseList } from "../core/format.js";
import { html, useRef } from "../core/html.js";
import { useView } from "../core/live.js";
import { href, navigate } from "../core/router.js";
import { isScript, PASTED, programName, programOf, scriptName, withProgram } from "../core/script-job.js";
import { ctl, flags } from "../core/text.js";
import { Field } from "./actions.js";
import { CommandField, Program } from "./command-field.js";
import { OPTIONS, optionsForm, optionWords, parseOptions, REQUESTS } from "./job-options.js";

/** The options that most jobs need, in the order of the form. */
const COMMON = ["cpus", "memory", "gpus", "timeout", "name", "output"];

/** Puts the common fields first, and folds away the others unless they have a value. */
function commonFirst(fields) {
  const others = fields.filter(({ name }) => !COMMON.includes(name)).map((field) => ({ ...field, rare: !field.value }));
  return [...COMMON.flatMap((name) => fields.filter((field) => field.name === name)), ...others];
}

/** Packages are separated by commas or spaces, but `a[b,c] >= 1, <2` is one package. */
const parsePackages = (text = "") => text.replace(/\s*([<>=!~]+)\s*/g, "$1").match(/(\[.*?\]|,(?=[<>=!~])|[^\s,])+/g) ?? [];

function PackagesAndData({ values: { packages = "", data = "" }, change }) {
  const names = useView("/v1/data").data?.data_sets.map(({ name }) => name) ?? [];
  return html`
    <div class="fields">
      <${Field}
        name="packages"
        label="Python packages"
        placeholder="Such as numpy"
        hint="Each task installs them with pip."
        short
        value=${packages}
        onValue=${(typed) => change({ packages: typed })}
      />
      <${Field}
        name="data"
        label="Data sets"
        placeholder=${names.length ? `Such as ${names.slice(0, 2).join(", ")}` : "None"}
        hint="Each is a directory of the same name."
        list="data-sets"
        short
        value=${data}
        onValue=${(typed) => change({ data: typed })}
      />
      <datalist id="data-sets">${names.map((name) => html`<option value=${name} />`)}</datalist>
    </div>
  `;
}

function parseDataSet(text) {
  const [name, path] = text.split(/=(.*)/);
  return { name, path };
}

function parseArray(text) {
  if (!text) return {};
  const [, first, last] = /^(\d+)-(\d+)$/.exec(text)?.map(Number) ?? [];
  if (!(first <= last)) throw new Error("Array: give the first and the last index, like 0-9.");
  return { first_index: first, count: last - first + 1, ...(last === 0 && { is_array: true }) };
}

function parseHosts(text, array) {
  if (!text) return {};
  if (!/^[1-9]\d*$/.test(text)) throw new Error("Hosts at once: give a number, like 2.");
  if (array) throw new Error("For an array over several hosts, run the command below in a terminal.");
  return { hosts: Number(text), count: Number(text) };
}

function opened({ id, warning, note, directory }) {
  navigate(href(`/jobs/${id}`));
  const message = `Job ${id} was submitted.${directory ? ` It ${directory}.` : ""}`;
  return { message, warnings: [warning, note].filter(Boolean).map(capital) };
}

export function submitJob(me) {
  // Only the shared token has no name of its own.
  const others = Object.keys(OPTIONS).filter((name) => ![...REQUESTS, "tag", me.name && "user"].includes(name));
  const { fields, edited } = optionsForm([...REQUESTS, ...others]);
  /** What both the request and the command are made of. */
  const read = ({ text = "", file, array, hosts, packages, data = "", ...values }) => {
    const name = scriptName(text, file);
    const lists = { packages: parsePackages(packages), data: parseList(data) };
    return { text, file, texts: { ...(name && { name }), ...edited(values) }, array: array.trim(), hosts: hosts.trim(), ...lists };
  };
  return {
    title: "Submit a job",
    verb: "Submit",
    lead: (form) => html`<${Program} ...${form} /><${PackagesAndData} ...${form} />`,
    leadFields: [{ key: "line", label: "Command or script" }, { key: "data", label: "Data sets" }],
    fields: commonFirst([
      ...fields,
      { name: "array", key: "count", label: "Array", placeholder: "Such as 0-9", short: true },
      { name: "hosts", label: "Hosts at once", placeholder: "1", short: true },
    ]),
    command(values) {
      const { texts, array, hosts, packages, data } = read(values);
      return withProgram(["submit", optionWords(texts), flags({ with: packages, data, array, hosts })], values, texts.cwd);
    },
    async request(values) {
      const { text, file, texts, array, hosts, packages, data } = read(values);
      if (!text) return null;
      const options = { ...parseOptions(texts), ...parseArray(array), ...parseHosts(hosts, array) };
      if (data.length) options.data = data.map(parseDataSet);
      if (options.image) options.image.packages = packages; // The image may have no pip.
      const program = await programOf(text, file, options.image ? [] : packages);
      return { path: "/v1/jobs", body: { kind: "command", name: programName(text), ...program, ...options } };
    },
    outcome: opened,
  };
}

/** The command of a copy, and its script if the master lets it be edited. */
function CopiedProgram({ job, values: { line, fillsQuotes, script }, change, preview }) {
  const stored = useRef(); // It outlasts a refusal, which has no preview.
  stored.current ??= preview?.script_text;
  const edit = (name, before) => (text) => change({ [name]: text === before ? undefined : text });
  const mayFillQuotes = job.asked.fills_quotes !== null && /['"].*\{|<</s.test(line ?? "");
  const toggle = ({ target }) => change({ fillsQuotes: target.checked });
  const field = (name, label, rows, value, before) =>
    html`<${CommandField} name=${name} label=${label} rows=${rows} value=${value ?? before} onValue=${edit(name, before)} />`;
  return html`
    ${job.command_line !== PASTED && field("line", "Command", 3, line, job.command_line)}
    ${mayFillQuotes &&
    html`
      <label class="below-field">
        <input type="checkbox" checked=${fillsQuotes ?? job.asked.fills_quotes} onChange=${toggle} />
        ${" Replace {} and {1} within quotes too"}
      </label>
    `}
    ${stored.current && !isScript(line ?? "") && field("script", "Script", 8, script, stored.current)}
  `;
}

/** Offers to compute what the copy of a job with `--reuse` would take from earlier jobs. */
function ComputeAnew({ values: { anew }, change }) {
  return html`
    <label class="below-field">
      <input type="checkbox" checked=${Boolean(anew)} onChange=${({ target }) => change({ anew: target.checked })} />
      ${" Compute anew, and compare with the earlier results"}
    </label>
  `;
}

/** A copy does not take over the readers of its job. */
const withoutReaders = (job) => ({
  ...job,
  readers: [],
  asked: { ...job.asked, options: job.asked.options?.filter(({ field }) => field !== "readers") },
});

/** Copies a job, or only its `task` if that is given. */
export function submitLike(job, task) {
  const { fields, edited } = optionsForm([...REQUESTS, "name", "tag"], withoutReaders(job));
  return {
    title: task ? `Run task ${task.id} again` : `Run job ${job.id} again`,
    verb: "Submit",
    about: "The copy has the same files and variables. It waits only for jobs whose results it takes.",
    lead: (form) => html`
      ${job.kind === "command" && html`<${CopiedProgram} job=${job} ...${form} />`}
      ${job.asked.options?.some(({ field }) => field === "reuse") && html`<${ComputeAnew} ...${form} />`}
    `,
    leadFields: [{ key: "command_line", label: "Command" }, { key: "line", label: "Command" }, { key: "script_text", label: "Script" }],
    fields: commonFirst(fields),
    command({ anew, ...values }, preview) {
      if (values.script !== undefined || isScript(values.line ?? "")) return ""; // No command runs edits that no file has.
      const copy = ["submit", "--like", (task ?? job).id, optionWords(edited(values)), flags({ "no-reuse": anew })];
      if (values.line === undefined) return ctl(copy);
      // Only the leader reads an edited command, so there is none to show until it has.
      return preview?.like_words.length ? ctl(copy, "--", preview.like_words) : "";
    },
    async request({ line, fillsQuotes, script, anew, ...values }) {
      const changes = { ...parseOptions(edited(values)), ...(anew && { no_reuse: true }) };
      const program = isScript(line ?? "")
        ? { changes: { ...changes, ...(await programOf(line)) } }
        : { changes, command_line: line, fills_quotes: fillsQuotes, script_text: script };
      return { path: `/v1/jobs/${job.id}/like`, body: { task: task?.index, ...program } };
    },
    outcome: opened,
  };
}
