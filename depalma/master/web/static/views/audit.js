// The audit log: who changed what.

import { dateTime, isoTime } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { ctl, flags } from "../core/text.js";
import { Card, loaded, momentLink, Notes, Page } from "../parts/layout.js";
import { MomentField } from "../parts/moment-field.js";
import { Filter, Onward, Table, useSettled } from "../parts/table.js";

const ROWS = 100;

function readable(detail) {
  const isMoment = (name) => name === "until" || name.endsWith("_at");
  const pair = ([name, value]) =>
    `${name}: ${isMoment(name) ? dateTime(value) : typeof value === "string" ? value : JSON.stringify(value)}`;
  try {
    return Object.entries(JSON.parse(detail)).filter(([, value]) => value !== "").map(pair).join(" · ");
  } catch {
    return detail; // empty, or cut short
  }
}

const COLUMNS = [
  { title: "Time", cell: ({ at }) => momentLink(at) },
  {
    title: "User",
    cell: ({ person, proven }) => html`
      <bdi>${person || "(no name)"}</bdi> ${person && !proven && html`<span class="tag">claimed</span>`}
    `,
  },
  { title: "Action", cell: ({ action }) => action },
  { title: "Target", cell: ({ target }) => target },
  { title: "Values", class: "prose muted", cell: ({ detail }) => html`<p class="clamp">${readable(detail)}</p>` },
  { title: "Token", class: "minor muted", cell: ({ token }) => html`<code>${token}</code>` },
  { title: "Address", class: "minor muted", cell: ({ address }) => address },
];

export default function AuditLog({ query: { person, action, since, offset: after } }) {
  const view = useView("/v1/audit", useSettled({ person, action, since, after, order: "newest", limit: ROWS }));
  const show = ({ entries, next, notes }) => html`
    <${Table}
      label="Audit log"
      stacked
      columns=${COLUMNS}
      rows=${entries}
      empty=${next ? "Nothing matches so far; there is more to look through." : "Nothing matches."}
    />
    <${Notes} notes=${notes} />
    <${Onward} name="offset" next=${next} />
  `;
  return html`
    <${Page}
      title="Audit log"
      about="Every change, newest first."
      command=${ctl("events", "--audit", flags({ last: ROWS, since: isoTime(since), user: person, kind: action }))}
    >
      <${Card}>
        <div class="row" role="search">
          <${Filter} name="action" label="Action, such as cancel" wide />
          <${Filter} name="person" label="User" />
          <${MomentField} label="Since" name="since" resets=${{ offset: null }} />
        </div>
        ${loaded(view, show)}
      <//>
    <//>
  `;
}
