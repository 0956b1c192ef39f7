// What happened to hosts, masters and code, each with a link to its moment.

import { html } from "../core/html.js";
import { Icon } from "./icon.js";
import { Empty, momentLink } from "./layout.js";

const LOOKS = [
  [/lost|kicked/, "bad", "alert"],
  [/suspect|lagging/, "warn", "alert"],
  [/\.drain/, "warn", "drain"],
  [/owner|making_way|pause/, "owner", "person"],
  [/^leader/, "busy", "crown"],
  [/^code/, "idle", "code"],
  [/^master/, "idle", "masters"],
  [/\.up|recovered|undrained/, "good", "check"],
  [/^/, "idle", "host"],
];

/** Returns how a mark is drawn; the lower its rank, the more it matters. */
export function lookOf({ kind }) {
  const rank = LOOKS.findIndex(([pattern]) => pattern.test(kind));
  return { rank, tone: LOOKS[rank][1], icon: LOOKS[rank][2] };
}

export function Marks({ marks }) {
  if (!marks.length)
    return html`<${Empty}>Nothing is recorded.<//>`;
  const line = (mark) => html`
    <li class=${lookOf(mark).tone}>
      <${Icon} name=${lookOf(mark).icon} />
      <p class="clamp">${mark.text}</p>
      ${momentLink(mark.at)}
    </li>
  `;
  return html`
    <ol class="events">
      ${marks.map(line)}
    </ol>
  `;
}
