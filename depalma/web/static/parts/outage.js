// Says when a task on a silent host moves.

import { html } from "../core/html.js";
import { hostLink, Notice, when } from "./layout.js";

export const outageNotice = ({ task, host, silent_since, moves_at, runs_again }) => html`
  <${Notice} tone="idle" icon="clock">
    ${hostLink(host)} has been silent since ${when(silent_since)}.
    ${" "}Unless it is heard before, task ${task} ${runs_again ? "moves" : "ends"} at ${when(moves_at)}.
  <//>
`;
