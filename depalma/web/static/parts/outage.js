// Says when a task on a silent host moves.

import { html } from "../core/html.js";
import { hostLink, Notice, when } from "./layout.js";

export const outageNotice = ({ task, host, silent_since, moves_at }) => html`
  <${Notice} tone="idle" icon="clock">
    ${hostLink(host)} has been silent since ${when(silent_since)}. Unless it is heard before, task ${task} moves
    at ${when(moves_at)}.
  <//>
`;
