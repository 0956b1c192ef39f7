// The field for a command, wherever the page takes one.

import { size } from "../core/format.js";
import { html, useRef, useState } from "../core/html.js";
import { hasDirectives } from "../core/script-job.js";
import { Field } from "./actions.js";
import { Notice, Problem } from "./layout.js";

const MAX_SCRIPT_BYTES = 1024 * 1024;

/** Keeps the lines of what is pasted, which a field of one line would join. */
export const CommandField = (field) => html`<${Field} rows="3" required ...${field} />`;

async function readScript(file) {
  if (file.size > MAX_SCRIPT_BYTES) throw new Error(`The file is larger than ${size(MAX_SCRIPT_BYTES)}.`);
  const text = await file.text();
  if (/[\0\ufffd]/.test(text)) throw new Error("The file is not text in UTF-8.");
  return text.replaceAll("\r\n", "\n");
}

/** The command, script or file of a new job. `programOf` and `withProgram` take the values that it sets. */
export function Program({ values: { text = "", file }, change }) {
  const picker = useRef();
  const [error, setError] = useState(null);
  const picked = ({ target }) => {
    const [chosen] = target.files;
    target.value = ""; // or choosing the same file again, after an edit, would do nothing
    setError(null);
    if (chosen) readScript(chosen).then((script) => change({ text: script, file: chosen.name, saved: script }), setError);
  };
  return html`
    <${CommandField}
      name="text"
      label=${file ? `Script ${file}` : "Command or script"}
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
