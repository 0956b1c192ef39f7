// Data sets, and the hosts that have them.

import { call } from "../core/api.js";
import { count, NOTHING, number, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { path } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { Card, hostLink, loaded, Page, when } from "../parts/layout.js";
import { PagedTable } from "../parts/table.js";

const NAMED_HOSTS = 4;

const remove = ({ name }) => ({
  title: `Remove the data set ${name}`,
  verb: "Remove",
  about: "Jobs and schedules keep their versions. The disk space is freed when they are gone too.",
  danger: true,
  command: () => ctl("data", "rm", name),
  run: () => call("DELETE", path`/v1/data/${name}`),
});

function hostsOf({ hosts }) {
  if (!hosts.length) return NOTHING;
  if (hosts.length > NAMED_HOSTS) return html`<span title=${hosts.join(", ")}>${count(hosts.length, "host")}</span>`;
  return hosts.map((name, position) => [position ? ", " : "", hostLink(name)]);
}

export default function DataSets({ me }) {
  const columns = [
    { title: "Name", cell: (data) => html`<b>${data.name}</b>` },
    { title: "Version", class: "figure named", cell: (data) => number(data.version) },
    { title: "Files", class: "figure minor", cell: (data) => number(data.files) },
    { title: "Size", class: "figure", cell: (data) => size(data.size_bytes) },
    { title: "User", class: "minor muted", cell: (data) => data.user || NOTHING },
    { title: "Added", class: "named", cell: (data) => when(data.added_at) },
    { title: "Hosts", class: "fill named", cell: hostsOf },
    me.submits && {
      title: "Actions",
      cell: (data) => me.owns(data) && html`<${ActionButton} action=${remove(data)} />`,
    },
  ];
  const empty = html`No data sets yet. Add one with <code>depalmactl data add NAME DIR</code>.`;
  const show = ({ data_sets }) => html`
    <${PagedTable} label="Data sets" stacked columns=${columns} rows=${data_sets} rowKey="name" empty=${empty} />
  `;
  return html`
    <${Page} title="Data sets" about="Stored directories, which tasks read with --data NAME." command="depalmactl data ls">
      <${Card}>${loaded(useView("/v1/data"), show)}<//>
    <//>
  `;
}
