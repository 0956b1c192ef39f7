// All hosts: a map, and a list that is searched and sorted.

import { capital, NOTHING, number } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { ctl, flags } from "../core/text.js";
import { HostMap, mappedHosts } from "../parts/host-map.js";
import { Card, hostLink, loaded, Page, tags } from "../parts/layout.js";
import { HostState, Meter, wordOf } from "../parts/state.js";
import { Choice, Filter, offsetOf, Pager, Table, useSettled } from "../parts/table.js";

const measured = (host, value) =>
  ["down", "lost"].includes(host.state) || !(host.cpu_percent || host.memory_percent) // only a leader knows the load
    ? NOTHING
    : html`<${Meter} value=${value} tone="off" />`;

const COLUMNS = [
  { title: "Host", sort: "name", cell: (host) => hostLink(host.name) },
  { title: "State", sort: "state", cell: (host) => html`<${HostState} host=${host} />` },
  {
    title: "Tasks / slots",
    sort: "running",
    cell: ({ running, slots }) => html`<${Meter} value=${running} of=${slots}>${running}/${slots}<//>`,
  },
  { title: "CPU", sort: "cpu", class: "minor", cell: (host) => measured(host, host.cpu_percent) },
  { title: "Memory", sort: "memory", class: "minor", cell: (host) => measured(host, host.memory_percent) },
  { title: "Groups", class: "minor", cell: (host) => tags(host.groups) },
  { title: "User", class: "minor muted", cell: (host) => host.person },
  { title: "Version", class: "minor muted", cell: (host) => host.version },
  { title: "Python", class: "minor muted", cell: (host) => host.python },
  { title: "Note", class: "fill minor muted", cell: (host) => html`<span title=${host.reason}>${host.reason}</span>` },
];

function List({ query: { q, state, group, person, sort = "name" } }) {
  const view = useView("/v1/search/hosts", useSettled({ q, state, group, person, sort, offset: offsetOf() }));
  const states = Object.entries(view.data?.states ?? {}).map(([one, many]) => [
    one,
    `${capital(wordOf(one))} ${number(many)}`,
  ]);
  const show = ({ hosts, total }) => html`
    <${Table} label="Host list" columns=${COLUMNS} rows=${hosts} rowKey="name" sort=${sort} empty="No host matches." />
    <${Pager} total=${total} />
  `;
  return html`
    <${Card}>
      <div class="row" role="search">
        <${Filter} name="q" label="Search hosts" wide />
        <${Filter} name="group" label="Group" />
        <${Filter} name="person" label="User" />
        <${Choice} name="state" label="State" options=${[["", "All"], ...states]} />
      </div>
      ${loaded(view, show)}
    <//>
  `;
}

export default function Hosts({ query }) {
  const show = (map) => html`
    <${Card}><${HostMap} hosts=${mappedHosts(map)} /><//>
    ${map.names.length > 0 && html`<${List} query=${query} />`}
  `;
  const { q, state, group, person, sort } = query;
  const words = [flags({ state, group, person, sort }), q?.startsWith("-") ? "--" : [], q || []].flat();
  const command = ctl("host", words.length ? "search" : "ls", words);
  return html`<${Page} title="Hosts" command=${command}>${loaded(useView("/v1/host-map"), show)}<//>`;
}
