// Changes to the cluster. Each asks first, in a dialog that shows the same change as a `depalmactl` command.
//
// An action is {title, verb, about, danger, fields, command(values), run(values)}; `run` may return
// {message} to report, or {secret, message} for something that is shown once.

import { html, useEffect, useId, useLayoutEffect, useRef, useState } from "../core/html.js";
import { Store, useStore } from "../core/store.js";
import { Command, CopyButton, Notice, Problem } from "./layout.js";

const asked = new Store(null);
const outcome = new Store(null);

/** Does something without asking, and reports how it went. */
export async function perform(run, message) {
  try {
    await run();
    if (message) outcome.set({ message });
  } catch (error) {
    outcome.set({ message: error.message, failed: true });
  }
}

export const ActionButton = ({ action, primary, children }) => html`
  <button
    class=${primary ? "primary" : action.danger && "danger"}
    title=${action.title}
    onClick=${() => asked.set(action)}
  >
    ${children ?? action.verb}
  </button>
`;

export function Field({ label, hint, options, onValue, ...input }) {
  const id = useId();
  const props = {
    id,
    "aria-describedby": hint && `${id}-hint`,
    onInput: (event) => onValue(event.target.value),
    ...input,
  };
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      ${options
        ? html`
            <select ...${props}>
              ${options.map((option) => html`<option>${option}</option>`)}
            </select>
          `
        : html`<input autocomplete="off" autocapitalize="off" spellcheck=${false} ...${props} />`}
      ${hint && html`<small id="${id}-hint">${hint}</small>`}
    </div>
  `;
}

function Secret({ result, close }) {
  const box = useRef();
  useLayoutEffect(() => box.current.querySelector("button").focus(), []);
  return html`
    <p role="alert">${result.message} It is not shown again.</p>
    <div class="command secret" ref=${box}>
      <code>${result.secret}</code>
      <${CopyButton} text=${result.secret} label="Copy it" />
    </div>
    <div class="row end"><button class="primary" onClick=${close}>Done</button></div>
  `;
}

function Form({ action, close }) {
  const { fields = [] } = action;
  const [values, setValues] = useState(
    Object.fromEntries(fields.map(({ name, value }) => [name, String(value ?? "")])),
  );
  const [{ busy, error, result }, setProgress] = useState({});
  const submit = async (event) => {
    event.preventDefault();
    if (busy) return;
    setProgress({ busy: true });
    try {
      const answer = await action.run(values);
      if (answer?.secret) return setProgress({ result: answer });
      outcome.set({ message: answer?.message ?? `${action.title}: done.` });
      close();
    } catch (error) {
      setProgress({ error });
      if (asked.value !== action) outcome.set({ message: `${action.title}: ${error.message}`, failed: true });
    }
  };
  const field = (one) => html`
    <${Field} ...${one} value=${values[one.name]} onValue=${(text) => setValues({ ...values, [one.name]: text })} />
  `;
  if (result)
    return html`<${Secret} result=${result} close=${close} />`;
  return html`
    <form class="stack" onSubmit=${submit}>
      ${action.about && html`<p class="muted">${action.about}</p>`}
      ${fields.map(field)}
      <${Command} text=${action.command(values)} />
      <${Problem} error=${error} />
      <div class="row end">
        <button type="button" onClick=${close}>Close</button>
        <button class=${action.danger ? "primary danger" : "primary"} aria-disabled=${busy}>
          ${busy ? "Working…" : action.verb}
        </button>
      </div>
    </form>
  `;
}

function Dialog({ action }) {
  const dialog = useRef();
  const forget = () => asked.value === action && asked.set(null);
  useLayoutEffect(() => {
    dialog.current.showModal();
    return forget;
  }, []);
  return html`
    <dialog ref=${dialog} aria-labelledby="dialog-title" onClose=${forget}>
      <div class="stack">
        <h2 id="dialog-title">${action.title}</h2>
        <${Form} action=${action} close=${() => dialog.current?.close()} />
      </div>
    </dialog>
  `;
}

/** Stands outside the views, so that nothing that happens to them loses what is typed. */
export function ActionDialog() {
  const action = useStore(asked);
  return (
    action && html`<${Dialog} key=${action} action=${action} />`
  );
}

export function Outcome() {
  const shown = useStore(outcome);
  useEffect(() => {
    const timer = setTimeout(() => outcome.set(null), shown?.failed ? 20_000 : 6000);
    return () => clearTimeout(timer);
  }, [shown]);
  return (
    shown &&
    html`
      <${Notice} tone=${shown.failed ? "bad" : "good"} icon=${shown.failed ? "alert" : "check"}>${shown.message}<//>
    `
  );
}
