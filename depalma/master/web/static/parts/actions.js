// Changes to the cluster. Each asks first, in a dialog that shows the same change as a `depalmactl` command.
//
// An action is {title, verb, about, danger, lead, fields, command(values, preview), request(values)}. `request` returns
// or promises {method = "POST", path, query, body}, or null while the form asks for nothing. The dialog shows the
// master's dry run of it (api/previews.py), anew when the form changes, and the action is refused if that is no longer
// true. The preview then gives the outcome, unless `outcome(answer, values)` makes one of the master's answer.
//
// An outcome is {message, warnings, failed}. It is green only without `warnings`, the master's reasons for the parts
// that did not happen, and red if it has `failed`. {secret, message} is for something that is shown once.
//
// `lead` is a component above the fields. `short` fields stand side by side, and `rare` ones are folded away. A field's
// `key` is what the API calls it, if that is not its name: refusals then use its label. `leadFields` lists the
// {key, label} of the fields in `lead`. A field with `time` takes a duration, and refuses one without a unit.

import { call, keepKeys } from "../core/api.js";
import { parseList, withUnit } from "../core/format.js";
import { html, useId, useLayoutEffect, useMemo, useRef, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { address, withQuery } from "../core/router.js";
import { Store, useStore } from "../core/store.js";
import { ctl, visible } from "../core/text.js";
import { Command, CopyButton, Notice, Problem } from "./layout.js";

const TYPING_MS = 250;

/** The open form. Its state is here and not in a component, so that it outlasts the end of a sign-in. */
const asked = new Store(null);
const outcome = new Store(null);
let hiding;

/**
 * Shows a message for a while. `useEffect` would cancel the former timer only after the next frame, and until then
 * that timer could hide the new message.
 */
function report({ message, failed, warnings = [] }) {
  const fine = !failed && !warnings.length;
  const look = fine ? { tone: "good", icon: "check" } : { tone: failed ? "bad" : "warn" };
  outcome.set({ text: [message, ...warnings].join(" "), look });
  clearTimeout(hiding);
  hiding = setTimeout(() => outcome.set(null), fine ? 6000 : 20_000);
}

export function ask(action) {
  const initial = Object.fromEntries((action.fields ?? []).map(({ name, value }) => [name, String(value ?? "")]));
  asked.set({ action, initial, values: new Store(initial), progress: new Store({}), keys: new Map(), typed: false });
}

/** Returns the question to ask before a form is closed, if that would lose anything. */
function questionOf({ initial, values, progress, typed }) {
  if (progress.value.result) return "What this shows is not shown again. Close it?";
  if (progress.value.busy) return "The masters have not answered yet, and you may miss their answer. Close anyway?";
  const differs = ([name, value]) => (value ?? "") !== (initial[name] ?? "");
  return typed && Object.entries(values.value).some(differs) && "Discard what you have typed?";
}

addEventListener("beforeunload", (event) => asked.value && questionOf(asked.value) && event.preventDefault());

/** The common part of all actions that delete something for good: the question names the owner. */
export function removal(what, owner) {
  if (owner === undefined) throw new TypeError(`The owner of ${what} is missing.`);
  return { title: `Remove ${what} of ${owner || "the shared token"}`, verb: "Remove", danger: true };
}

/** Sets who else may read a job or a data set. `words` begin the command, and `request` gets the list of names. */
export function choiceOfReaders(what, { readers, about, words, request }) {
  const hint = "Names of users, or all. Leave it empty for nobody.";
  return {
    title: `Readers of ${what}`,
    verb: "Save",
    about,
    fields: [{ name: "readers", label: "Readers", placeholder: "Nobody", hint, value: readers.join(", ") }],
    command: (values) => ctl(...words, "--readers", parseList(values.readers).join(",")),
    request: (values) => request(parseList(values.readers)),
  };
}

/** Does something without asking, and reports how it went. */
export async function perform(run, message) {
  try {
    await run();
    if (message) report({ message });
  } catch (error) {
    report({ message: error.message, failed: true });
  }
}

/** Does an action without fields at one press, unless its dry run shows a loss or the jobs of others: then it asks. */
export const askIfLossy = (action) =>
  perform(async () => {
    const { loses, affects_others: affectsOthers, digest } = await send(action, {}, { dry_run: 1 });
    if (loses.length || affectsOthers) ask(action);
    else report(action.outcome(await send(action, {}, { shown: digest })));
  });

/** Takes the focus when the element that had it is gone, so that a keyboard goes on from the view. */
const focusView = () => document.querySelector("main")?.focus({ preventScroll: true });

export function ActionButton({ action, primary, children }) {
  const button = useRef();
  useLayoutEffect(() => {
    const own = button.current;
    return () => document.activeElement === own && focusView();
  }, []);
  return html`
    <button
      ref=${button}
      class=${primary ? "primary" : action.danger && "danger"}
      title=${action.title}
      data-action
      onClick=${() => ask(action)}
    >
      ${children ?? action.verb}
    </button>
  `;
}

export function Field({ label, hint, options, short, onValue, ...input }) {
  const id = useId();
  const tag = input.rows ? "textarea" : "input";
  const props = {
    id,
    "aria-describedby": hint && `${id}-hint`,
    onInput: (event) => onValue(event.target.value),
    ...input,
  };
  return html`
    <div class=${short ? "field short" : "field"}>
      <label for=${id}>${label}</label>
      ${options
        ? html`
            <select ...${props}>
              ${options.map((option) => html`<option>${option}</option>`)}
            </select>
          `
        : html`<${tag} autocomplete="off" autocapitalize="off" spellcheck=${false} ...${props} />`}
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

function checkTimes({ fields = [] }, values) {
  for (const { name, label } of fields.filter(({ time }) => time)) {
    try {
      withUnit(values[name]);
    } catch (error) {
      throw new Error(`${label}: ${error.message}`);
    }
  }
}

async function send(action, values, mark) {
  checkTimes(action, values);
  const request = await action.request(values);
  if (!request) return null; // The form asks for nothing yet.
  const { method = "POST", path, query, body } = request;
  return call(method, withQuery(path, { ...query, ...mark }), body);
}

/** Returns `{preview, error, pending}` of an action's dry run for these values, and a function that asks again. */
function usePreview(action, values) {
  const [seen, setSeen] = useState({});
  const [round, setRound] = useState(0);
  useLayoutEffect(() => {
    // What has not been typed yet is no mistake, and the browser keeps such a form from being sent.
    if (action.fields?.some(({ name, required }) => required && !values[name])) return setSeen({ values });
    let wanted = true;
    const done = (answer) => wanted && setSeen({ ...answer, values });
    const look = () =>
      send(action, values, { dry_run: 1 }).then((preview) => done({ preview }), (error) => done({ error }));
    const timer = setTimeout(look, seen.values ? TYPING_MS : 0);
    return () => {
      wanted = false;
      clearTimeout(timer);
    };
  }, [values, round]);
  const again = () => {
    setSeen({});
    setRound(round + 1);
  };
  return [{ ...seen, pending: seen.values !== values }, again];
}

/**
 * Keeps a press that comes before the dry run of the last edit. It counts if that has the digest which was shown, or
 * nothing to think over. Otherwise the answer is shown, and waits for another press. Returns whether a press is kept,
 * and the function that keeps one.
 */
function useEarlyPress(values, { preview, pending }, proceed) {
  const [press, setPress] = useState(null);
  const isKept = press?.values === values;
  useLayoutEffect(() => {
    if (!isKept || pending) return;
    setPress(null);
    const isPlain = preview && ![preview.jobs, preview.loses, preview.will_not].some((list) => list.length);
    if (isPlain || (preview && preview.digest === press.digest)) proceed();
  }, [isKept, pending]);
  return [isKept, () => setPress({ values, digest: preview?.digest })];
}

function Preview({ preview, pending }) {
  if (!preview) return pending && html`<p class="muted" aria-busy="true">Asking what this will do…</p>`;
  const list = (lines) => lines.length > 0 && html`<ul>${lines.map((line) => html`<li>${visible(line)}</li>`)}</ul>`;
  return html`
    <section class="forecast stack" aria-label="What will happen" aria-live="polite" aria-busy=${pending || null}>
      ${list(preview.will)}
      ${preview.line && html`<pre aria-label="The line that will run">${visible(preview.line)}</pre>`}
      ${preview.loses.length > 0 && html`<${Notice} tone="bad">${list(preview.loses)}<//>`}
      ${preview.will_not.length > 0 && html`<${Notice}>${list(preview.will_not)}<//>`}
    </section>
  `;
}

/**
 * A refusal begins with the API's name of a field, as in `changes.memory_bytes: …`, which may end in a unit that the
 * form's name lacks. Returns it with the form's label.
 */
function labelled(error, fields) {
  const [start, path = ""] = /^([\w.[\]]+): /.exec(error?.message) ?? [];
  const names = path.split(/[.[]/).flatMap((name) => [name, name.replace(/_(s|bytes)$/, "").replaceAll("_", "-")]);
  const field = fields.find(({ name, key = name }) => names.includes(key));
  return field ? new Error(`${field.label}: ${error.message.slice(start.length)}`) : error;
}

/** Returns the outcome of a write that has done what its preview said. */
const outcomeOf = ({ will, loses, will_not: warnings }) => ({
  message: will.length || loses.length ? "Done." : "Nothing was changed.",
  warnings,
});

function Form({ form, close, leave }) {
  const { action } = form;
  const { fields = [] } = action;
  const typed = useStore(form.values);
  // Blanks around a value mean nothing, and are easily pasted with it.
  const trimmed = () => ({ ...typed, ...Object.fromEntries(fields.map(({ name }) => [name, typed[name].trim()])) });
  const values = useMemo(trimmed, [typed]);
  const { busy, error, result } = useStore(form.progress);
  const setProgress = (progress) => form.progress.set(progress);
  const [{ preview, pending, error: dryError }, lookAgain] = usePreview(action, values);
  const refusal = dryError && error?.isUnknown ? error : dryError; // The change itself may have caused that refusal.
  useLayoutEffect(() => keepKeys(form.keys), []);
  const proceed = async () => {
    setProgress({ busy: true });
    try {
      const answer = await send(action, values, { shown: preview.digest });
      const result = action.outcome?.(answer, values) ?? outcomeOf(preview);
      if (result.secret) return setProgress({ result });
      report({ ...result, message: result.message ?? "Done." });
      close();
    } catch (error) {
      setProgress({ error });
      if (error.code === "preview_changed") lookAgain();
      if (asked.value !== form) report({ message: `${action.title}: ${error.message}`, failed: true });
    }
  };
  const [isAwaiting, proceedOnceSeen] = useEarlyPress(values, { preview, pending }, proceed);
  const submit = (event) => {
    event.preventDefault();
    if (busy) return;
    if (pending) return form.typed && proceedOnceSeen();
    if (preview === null) return setProgress({ error: new Error("Fill in or change a field first.") });
    return preview ? proceed() : lookAgain();
  };
  const change = (changes) => {
    form.values.set({ ...form.values.value, ...changes });
    if (form.progress.value.error) setProgress({}); // It was about other values.
  };
  const press = (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    event.currentTarget.requestSubmit();
  };
  const field = ({ rare, key, time, ...one }) => html`
    <${Field} ...${one} value=${typed[one.name]} onValue=${(text) => change({ [one.name]: text })} />
  `;
  const [common, folded] = [fields.filter(({ rare }) => !rare), fields.filter(({ rare }) => rare)];
  const command = action.command(values, preview);
  if (result)
    return html`<${Secret} result=${result} close=${close} />`;
  return html`
    <form class="stack" onSubmit=${submit} onKeyDown=${press} onInput=${() => (form.typed = true)}>
      ${action.about && html`<p class="muted">${action.about}</p>`}
      ${action.lead && html`<${action.lead} values=${values} change=${change} preview=${preview} />`}
      ${common.length > 0 && html`<div class="fields">${common.map(field)}</div>`}
      ${folded.length > 0 &&
      html`<details><summary>More options</summary><div class="fields">${folded.map(field)}</div></details>`}
      <${Preview} preview=${preview} pending=${pending} />
      ${command && html`<${Command} text=${command} />`}
      <${Problem} error=${labelled(refusal ?? error, [...fields, ...(action.leadFields ?? [])])} />
      <div class="row end">
        <button type="button" onClick=${leave}>Close</button>
        <button class=${action.danger ? "primary danger" : "primary"} aria-disabled=${busy || pending}>
          ${busy || isAwaiting ? "Working…" : action.verb}
        </button>
      </div>
    </form>
  `;
}

/**
 * A modal dialog. Its child is a function that returns the content. It gets `close`, and `leave`, which like Escape
 * closes only if `mayLeave()` agrees.
 */
export function Modal({ label, onClose, mayLeave = () => true, children: content, ...props }) {
  const dialog = useRef();
  const closed = useRef(false);
  const close = () => {
    closed.current = true;
    dialog.current?.close();
    onClose(); // The browser's own event comes too late for the next key of a quick typist.
  };
  const leave = () => mayLeave() && close();
  const cancel = (event) => {
    // Closing a file chooser inside the dialog is a `cancel` event too.
    if (event.target !== dialog.current) return;
    event.preventDefault();
    leave();
  };
  // A browser does not let a page refuse Escape twice in a row.
  const reopen = () => closed.current || dialog.current?.showModal();
  useLayoutEffect(() => dialog.current.showModal(), []);
  return html`
    <dialog ref=${dialog} aria-label=${label} onCancel=${cancel} onClose=${reopen} ...${props}>
      ${content(close, leave)}
    </dialog>
  `;
}

function Dialog({ form }) {
  const { title } = form.action;
  const from = useRef({ opener: document.activeElement, path: address.value.path }).current;
  const forget = () => {
    if (asked.value !== form) return;
    asked.set(null);
    if (!from.opener.isConnected || from.path !== address.value.path) focusView();
  };
  const mayLeave = () => !questionOf(form) || confirm(questionOf(form));
  const content = (close, leave) => html`
    <div class="stack">
      <h2>${title}</h2>
      <${Form} form=${form} close=${close} leave=${leave} />
    </div>
  `;
  return html`<${Modal} label=${title} onClose=${forget} mayLeave=${mayLeave}>${content}<//>`;
}

/**
 * Stands outside the views, so that nothing that happens to them loses what is typed. After the end of a sign-in, the
 * form comes back for the same user, and for no other.
 */
export function ActionDialog() {
  const form = useStore(asked);
  const me = useView("/v1/whoami").data;
  if (!form || !me) return null;
  const user = JSON.stringify([me.name, me.login]); // All who share the token have the same empty name.
  form.user ??= user;
  return form.user === user && html`<${Dialog} key=${form} form=${form} />`;
}

export function Outcome() {
  const shown = useStore(outcome);
  return shown && html`<${Notice} ...${shown.look}>${shown.text}<//>`;
}
