// Says when a task on a silent host moves.

import { capital } from "../core/format.js";
import { html } from "../core/html.js";
import { hostLink, Notice, when } from "./layout.js";

export function outageNotice({ task, host, silent_since, moves_at, runs_again, advice }) {
  const verb = runs_again ? "moves" : "ends";
  return html`
    <${Notice} tone="idle" icon="clock">
      <p>${hostLink(host)} has been silent since ${when(silent_since)}.</p>
      <p>Unless it is heard before, task ${task} ${verb} at ${when(moves_at)}.</p>
      ${advice && html`<p>${capital(advice)}.</p>`}
    <//>
  `;
}
