// The keys that work in every view, and the dialogs that they open.

import { html, useLayoutEffect } from "../core/html.js";
import { shortcuts } from "../core/preferences.js";
import { href, navigate } from "../core/router.js";
import { Store, useStore } from "../core/store.js";
import { ask, Modal } from "./actions.js";
import { Palette } from "./palette.js";
import { submitJob } from "./submit.js";

export const CONTROL = /Mac|iPhone|iPad/.test(navigator.platform) ? "⌘" : "Ctrl";
/** "palette", "help" or null */
export const overlay = new Store(null);

const AFTER_G = { o: "/", j: "/jobs", q: "/queue", h: "/hosts" };
const HELP = [
  ["Search everything, or run an action", CONTROL, "K"],
  ["Search in this view", "/"],
  ["Submit a job", "C"],
  ["Go to the overview", "G", "O"],
  ["Go to the jobs", "G", "J"],
  ["Go to the queue", "G", "Q"],
  ["Go to the hosts", "G", "H"],
  ["Confirm a dialog", CONTROL, "Enter"],
  ["Close a dialog", "Esc"],
  ["Show this list", "?"],
];

function Help({ close }) {
  const line = ([text, ...keys]) => html`
    <li class="row apart">${text}<span>${keys.map((key) => html`<kbd>${key}</kbd>`)}</span></li>
  `;
  const toggle = (event) => shortcuts.set(event.target.checked ? "on" : "off");
  return html`
    <div class="stack">
      <h2>Keyboard shortcuts</h2>
      <ul class="facts">${HELP.map(line)}</ul>
      <div class="row apart">
        <label class="row">
          <input type="checkbox" checked=${useStore(shortcuts) === "on"} onChange=${toggle} />
          Use shortcuts without ${CONTROL}
        </label>
        <button autofocus onClick=${close}>Close</button>
      </div>
    </div>
  `;
}

function search() {
  const field = document.querySelector("main input[type=search]");
  if (!field) return overlay.set("palette");
  field.focus();
  field.select();
}

/** Returns the function that a key stands for, if any. */
function meaningOf(event, previous, me) {
  if (document.querySelector("dialog[open]:not(.palette)")) return null;
  if (event.ctrlKey || event.metaKey) return event.key === "k" && (() => overlay.set(overlay.value ? null : "palette"));
  const typing = event.target.matches?.("input:not([type=checkbox]), textarea, select");
  if (typing || event.altKey || overlay.value || shortcuts.value === "off") return null;
  if (previous === "g" && AFTER_G[event.key]) return () => navigate(href(AFTER_G[event.key]));
  return { "/": search, "?": () => overlay.set("help"), c: me.submits && (() => ask(submitJob(me))) }[event.key];
}

export function Keyboard({ me }) {
  const shown = useStore(overlay);
  useLayoutEffect(() => {
    let previous = "";
    const press = (event) => {
      const meaning = meaningOf(event, previous, me);
      previous = event.key;
      if (!meaning) return;
      event.preventDefault();
      meaning();
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, [me.name, me.submits]);
  if (!shown) return null;
  const [content, label] = shown === "help" ? [Help, "Keyboard shortcuts"] : [Palette, "Search"];
  return html`
    <${Modal} key=${shown} class=${shown} label=${label} closedby="any" onClose=${() => overlay.set(null)}>
      ${(close) => html`<${content} me=${me} close=${close} />`}
    <//>
  `;
}
