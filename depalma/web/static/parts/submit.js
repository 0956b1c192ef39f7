// Submitting a command or a script, and submitting a job again.

import { post } from "../core/api.js";
import { size } from "../core/format.js";
import { html, useRef, useState } from "../core/html.js";
import { href, navigate } from "../core/router.js";
import { hasDirectives, isScript, programOf } from "../core/script-job.js";
import { ctl, flags } from "../core/text.js";
import { Field } from "./actions.js";
import { OPTIONS, optionsForm, optionWords, parseOptions, REQUESTS } from "./job-options.js";
import { Notice, Problem } from "./layout.js";

const MAX_SCRIPT_BYTES = 1024 * 1024;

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
      rows="5"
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

function parseArray(text) {
  if (!text) return {};
  const [, first, last] = /^(\d+)-(\d+)$/.exec(text)?.map(Number) ?? [];
  if (!(first <= last)) throw new Error("Array: give the first and the last index, like 0-9.");
  return { first_index: first, count: last - first + 1 };
}

function parseHosts(text, array) {
  if (!text) return {};
  if (!/^[1-9]\d*$/.test(text)) throw new Error("Hosts at once: give a number, like 2.");
  if (array) throw new Error("For an array over several hosts, run the command below in a terminal.");
  return { hosts: Number(text), count: Number(text) };
}

function opened({ id, warning }) {
  navigate(href(`/jobs/${id}`));
  return { message: `Job ${id} was submitted.`, warnings: warning ? [warning] : [] };
}

export function submitJob(me) {
  // Only the shared token has no name of its own.
  const others = Object.keys(OPTIONS).filter((name) => ![...REQUESTS, "tag", me.name && "user"].includes(name));
  const { fields, edited } = optionsForm([...REQUESTS, ...others]);
  return {
    title: "Submit a job",
    verb: "Submit",
    lead: Program,
    fields: [
      ...fields,
      { name: "array", label: "Array", placeholder: "Such as 0-9", short: true },
      { name: "hosts", label: "Hosts at once", placeholder: "1", short: true },
    ],
    command({ text = "", file, array, hosts, ...values }) {
      const program = isScript(text, file) ? [file || "SCRIPT"] : ["--", "bash", "-c", text.trim() || "COMMAND"];
      return ctl("submit", optionWords(edited(values)), flags({ array, hosts }), program);
    },
    async run({ text, file, array, hosts, ...values }) {
      if (!text.trim()) throw new Error("Type a command, or open a script.");
      const tasks = { ...parseArray(array.trim()), ...parseHosts(hosts.trim(), array.trim()) };
      const options = { ...parseOptions(edited(values)), ...tasks };
      return opened(await post("/v1/jobs", { kind: "command", ...(await programOf(text, file)), ...options }));
    },
  };
}

export function submitLike(job) {
  const { fields, edited } = optionsForm([...REQUESTS, "name", "tag"], job);
  const line = { name: "line", label: "Another command", placeholder: job.command_line.slice(0, 200) };
  const argvOf = (values) => (values.line?.trim() ? ["bash", "-c", values.line.trim()] : undefined);
  return {
    title: `Run job ${job.id} again`,
    verb: "Submit",
    about: "This submits a new job with the same code, files and variables. It does not wait for other jobs.",
    fields: job.kind === "command" ? [line, ...fields] : fields,
    command: (values) =>
      ctl("submit", "--like", job.id, optionWords(edited(values)), argvOf(values) ? ["--", argvOf(values)] : []),
    async run(values) {
      const changes = { ...parseOptions(edited(values)), argv: argvOf(values) };
      return opened(await post(`/v1/jobs/${job.id}/like`, { changes }));
    },
  };
}
