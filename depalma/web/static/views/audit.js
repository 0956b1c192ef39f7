// The audit log: who changed what.

import { dateTime, isoTime } from "../core/format.js";
import { html, useMemo } from "../core/html.js";
import { now, useView } from "../core/live.js";
import { ctl, flags } from "../core/text.js";
import { Card, loaded, momentLink, Notes, Page } from "../parts/layout.js";
import { MomentField } from "../parts/moment-field.js";
import { Filter, Onward, Table, useSettled } from "../parts/table.js";

function readable(detail) {
  const pair = ([name, value]) =>
    `${name}: ${name.endsWith("_at") ? dateTime(value) : typeof value === "string" ? value : JSON.stringify(value)}`;
  try {
    return Object.entries(JSON.parse(detail)).map(pair).join(" · ");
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

export default function AuditLog({ query: { person, action, since: chosen, offset: after } }) {
  const since = useMemo(() => chosen ?? Math.floor(now()) - 86400, [chosen]);
  const view = useView("/v1/audit", useSettled({ person, action, since, after, limit: 100 }));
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
      about="Every change${chosen ? "" : " of the last day"}, oldest first."
      command=${ctl("events", "--audit", flags({ since: isoTime(chosen) ?? "1d", user: person, kind: action }))}
    >
      <${Card}>
        <div class="row" role="search">
          <${Filter} name="action" label="Action, such as job.cancel" wide />
          <${Filter} name="person" label="User" />
          <${MomentField} label="Since" name="since" resets=${{ offset: null }} />
        </div>
        ${loaded(view, show)}
      <//>
    <//>
  `;
}
