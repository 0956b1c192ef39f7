// Submitting a command or a script, and submitting a job again.

import { post } from "../core/api.js";
import { capital, parseList, size } from "../core/format.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { href, navigate } from "../core/router.js";
import { hasDirectives, isScript, programOf, scriptName } from "../core/script-job.js";
import { ctl, flags, quote } from "../core/text.js";
import { Field } from "./actions.js";
import { OPTIONS, optionsForm, optionWords, parseOptions, REQUESTS } from "./job-options.js";
import { Notice, Problem } from "./layout.js";

const MAX_SCRIPT_BYTES = 1024 * 1024;
/** The pause in typing after which the leader is asked what a copy would run. */
const PREVIEW_AFTER_MS = 250;
/** The options that most jobs need, in the order of the form. */
const COMMON = ["cpus", "memory", "gpus", "timeout", "name", "output"];

/** Puts the common fields first, and folds away the others unless they have a value. */
function commonFirst(fields) {
  const others = fields.filter(({ name }) => !COMMON.includes(name)).map((field) => ({ ...field, rare: !field.value }));
  return [...COMMON.flatMap((name) => fields.filter((field) => field.name === name)), ...others];
}

/** Packages are separated by commas or spaces, but `a[b,c] >= 1, <2` is one package. */
const parsePackages = (text = "") => text.replace(/\s*([<>=!~]+)\s*/g, "$1").match(/(\[.*?\]|,(?=[<>=!~])|[^\s,])+/g) ?? [];

async function readScript(file) {
  if (file.size > MAX_SCRIPT_BYTES) throw new Error(`The file is larger than ${size(MAX_SCRIPT_BYTES)}.`);
  const text = await file.text();
  if (/[\0\ufffd]/.test(text)) throw new Error("The file is not text in UTF-8.");
  return text.replaceAll("\r\n", "\n");
}

function Program({ values: { text = "", file }, change }) {
  const picker = useRef();
  const [error, setError] = useState(null);
  const picked = ({ target }) => {
    const [chosen] = target.files;
    target.value = ""; // or choosing the same file again, after an edit, would do nothing
    setError(null);
    if (chosen) readScript(chosen).then((script) => change({ text: script, file: chosen.name }), setError);
  };
  return html`
    <${Field}
      name="text"
      label=${file ? `Script ${file}` : "Command or script"}
      rows="3"
      required
      value=${text}
      onValue=${(typed) => change({ text: typed, file: typed && file })}
    />
    <div class="row apart below-field">
      <small>Bash runs it, unless a #! line or the file's suffix names another program.</small>
      <button type="button" onClick=${() => picker.current.click()}>Open a file…</button>
      <input type="file" hidden ref=${picker} onChange=${picked} />
    </div>
    <${Problem} error=${error} />
    ${hasDirectives(text) &&
    html`
      <${Notice} role="status">
        This form ignores the script's #SBATCH and #DEPALMA lines and its inline dependencies. To use them, run the
        ${" command below in a terminal."}
      <//>
    `}
  `;
}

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
  return {
    title: "Submit a job",
    verb: "Submit",
    lead: (form) => html`<${Program} ...${form} /><${PackagesAndData} ...${form} />`,
    fields: commonFirst([
      ...fields,
      { name: "array", label: "Array", placeholder: "Such as 0-9", short: true },
      { name: "hosts", label: "Hosts at once", placeholder: "1", short: true },
    ]),
    command({ text = "", file, array, hosts, packages, data = "", ...values }) {
      const program = isScript(text, file) ? [file || "SCRIPT"] : [text.trim() || "COMMAND"];
      const others = flags({ with: parsePackages(packages), data: parseList(data), array, hosts });
      return ctl("submit", optionWords(edited(values)), others, program);
    },
    async run({ text, file, array, hosts, packages, data = "", ...values }) {
      if (!text.trim()) throw new Error("Type a command, or open a script.");
      const tasks = { ...parseArray(array.trim()), ...parseHosts(hosts.trim(), array.trim()) };
      const options = { name: scriptName(text, file), ...parseOptions(edited(values)), ...tasks };
      if (data) options.data = parseList(data).map(parseDataSet);
      if (options.image) options.image.packages = parsePackages(packages); // The image may have no pip.
      const program = await programOf(text, file, options.image ? [] : parsePackages(packages));
      return opened(await post("/v1/jobs", { kind: "command", ...program, ...options }));
    },
  };
}

/** Returns the leader's dry run of a copy, `{trial}` or `{error}`. It is empty while the answer is outstanding. */
function useTrial(job, copy) {
  const [answer, setAnswer] = useState({});
  const asked = JSON.stringify(copy);
  useEffect(() => {
    let isCurrent = true;
    const keep = (result) => isCurrent && setAnswer({ asked, ...result });
    const ask = () => post(`/v1/jobs/${job.id}/like/trial`, copy).then((trial) => keep({ trial }), (error) => keep({ error }));
    const timer = setTimeout(ask, PREVIEW_AFTER_MS);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [asked]);
  return answer.asked === asked ? answer : {};
}

/** The command of a copy, and below it what that would run. `copy` is the request for it. */
function CopiedCommand({ job, copy, change }) {
  const { trial, error } = useTrial(job, copy);
  useLayoutEffect(() => change({ likeWords: trial?.like_words }), [trial]);
  const text = copy.command_line ?? job.command_line;
  const mayFillQuotes = job.asked.fills_quotes !== null && copy.command_line !== undefined && /['"].*\{|<</s.test(text);
  const toggle = ({ target }) => change({ fillsQuotes: target.checked });
  return html`
    <${Field} name="line" label="Command" rows="2" required value=${text} onValue=${(line) => change({ line })} />
    ${mayFillQuotes &&
    html`
      <label class="below-field">
        <input type="checkbox" checked=${copy.fills_quotes ?? job.asked.fills_quotes} onChange=${toggle} />
        ${" Replace {} and {1} within quotes too"}
      </label>
    `}
    <p class="below-field will-run" aria-live="polite">
      ${error
        ? html`<small>${capital(error.message)}</small>`
        : html`
            <small>${trial?.tasks > 1 ? `The first of ${trial.tasks} tasks runs` : "It runs"}</small>${" "}
            <code>${trial?.command_line ?? "…"}</code>
          `}
    </p>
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
  const commandOf = ({ line, fillsQuotes }) =>
    line === undefined || line === job.command_line
      ? { task: task?.index }
      : { task: task?.index, command_line: line, fills_quotes: fillsQuotes };
  const lead = ({ values, change }) => html`<${CopiedCommand} job=${job} copy=${commandOf(values)} change=${change} />`;
  return {
    title: task ? `Run task ${task.id} again` : `Run job ${job.id} again`,
    verb: "Submit",
    about: "This submits a new job with the same code, files and variables. It does not wait for other jobs.",
    lead: job.kind === "command" && lead,
    fields: commonFirst(fields),
    command(values) {
      const copy = ctl("submit", "--like", (task ?? job).id, optionWords(edited(values)));
      if (commandOf(values).command_line === undefined) return copy;
      // Only the leader reads an edited command, so there is none to show until it has.
      return values.likeWords?.length ? `${copy} -- ${values.likeWords.map(quote).join(" ")}` : "";
    },
    async run(values) {
      const copy = { changes: parseOptions(edited(values)), ...commandOf(values) };
      return opened(await post(`/v1/jobs/${job.id}/like`, copy));
    },
  };
}
