// The code log, newest first.

import { number, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href } from "../core/router.js";
import { Card, Command, loaded, Page, when } from "../parts/layout.js";
import { Meter } from "../parts/state.js";
import { offsetOf, Pager, Table } from "../parts/table.js";

const kindOf = ({ kind, rollback_of }) => (rollback_of || kind === "empty" ? `back to ${rollback_of}` : kind);

const COLUMNS = [
  {
    title: "Entry",
    class: "fill",
    cell: ({ index, name }) => html`
      <a class="job" href=${href(`/code/${index}`)}>
        <span class="id">${index}</span> <bdi>${name}</bdi>
      </a>
    `,
  },
  { title: "Kind", class: "muted", cell: kindOf },
  {
    title: "Hosts that have it",
    cell({ hosts, missing, absent, withdrawn_by }) {
      if (withdrawn_by) return html`<span class="muted">Withdrawn by entry ${withdrawn_by}</span>`;
      const all = hosts + missing + absent;
      return html`<${Meter} tone=${hosts < all ? "warn" : "good"} value=${hosts} of=${all}>${number(hosts)}/${number(all)}<//>`;
    },
  },
  { title: "Size", class: "figure minor muted", cell: (entry) => size(entry.size_bytes) },
  { title: "By", class: "minor muted", cell: (entry) => entry.added_by },
  { title: "Added", class: "figure minor muted", cell: (entry) => when(entry.added_at) },
];

export default function Code() {
  const empty = html`
    No code has been added yet.
    <${Command} text="depalmactl code add helpers.py" />
  `;
  const show = ({ entries, total }) => html`
    <${Table} label="Code log" columns=${COLUMNS} rows=${entries} rowKey="index" empty=${empty} />
    <${Pager} total=${total} />
  `;
  return html`
    <${Page} title="Installed code" about="What every host installs, entry by entry." command="depalmactl code ls">
      <${Card}>${loaded(useView("/v1/code-log", { offset: offsetOf() }), show)}<//>
    <//>
  `;
}
