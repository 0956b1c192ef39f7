// Data sets with the hosts that have them, and what each user stores.

import { count, NOTHING, number, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { path } from "../core/router.js";
import { ctl } from "../core/text.js";
import { ActionButton, choiceOfReaders, removal } from "../parts/actions.js";
import { removeJob } from "../parts/job-removal.js";
import { Card, hostLink, jobLink, loaded, Page, when } from "../parts/layout.js";
import { Meter } from "../parts/state.js";
import { PagedTable } from "../parts/table.js";

const NAMED_HOSTS = 4;

const remove = ({ name, user, login = "" }) => ({
  ...removal(`the data set ${name}`, user || login),
  command: () => ctl("data", "rm", name),
  request: () => ({ method: "DELETE", path: path`/v1/data/${name}` }),
  outcome: () => ({ message: `The data set ${name} is removed.` }),
});

const setReaders = ({ name, readers }) =>
  choiceOfReaders(`the data set ${name}`, {
    readers,
    about: "They may download it and use it in their jobs, and its later versions too.",
    words: ["data", "set", name],
    request: (names) => ({ method: "PATCH", path: path`/v1/data/${name}`, body: { readers: names } }),
  });

const actionsOf = (data) => html`
  <div class="row"><${ActionButton} action=${setReaders(data)}>Readers<//><${ActionButton} action=${remove(data)} /></div>
`;

function hostsOf({ hosts }) {
  if (!hosts.length) return NOTHING;
  if (hosts.length > NAMED_HOSTS) return html`<span title=${hosts.join(", ")}>${count(hosts.length, "host")}</span>`;
  return hosts.map((name, position) => [position ? ", " : "", hostLink(name)]);
}

const userName = ({ user }) => user || "the shared token";
const sizeIfAny = (bytes) => (bytes ? size(bytes) : NOTHING);

function stored({ stored_bytes: used, quota_bytes: most }) {
  if (most == null) return size(used);
  return html`<${Meter} value=${used} of=${most} tone=${used >= most ? "warn" : "busy"}>${size(used)} of ${size(most)}<//>`;
}

function byUser({ users = [] }) {
  const columns = [
    { title: "User", cell: (row) => html`<b>${userName(row)}</b>` },
    { title: "Stored", class: "fill named", cell: stored },
    { title: "Only on hosts", class: "figure named", cell: (row) => sizeIfAny(row.on_hosts_bytes) },
    users.some((row) => row.old_bytes) && { title: "Old results", class: "figure named", cell: (row) => sizeIfAny(row.old_bytes) },
    { title: "Left on hosts", class: "figure named", cell: (row) => sizeIfAny(row.left_bytes) },
    { title: "Homes", class: "figure named", cell: (row) => sizeIfAny(row.home_bytes) },
  ];
  return html`
    <${PagedTable} label="Disk space by user" name="users" stacked columns=${columns} rows=${users} empty="Nothing is stored." />
  `;
}

const withShared = (item) => item.size_bytes + (item.shared_bytes ?? 0);
const shared = (item) => (item.shared_bytes ? `${size(item.shared_bytes)} with ${item.shared_with.join(", ")}` : NOTHING);

const whatIsStored = ({ kind, id, is_kept }) => html`
  <span>${kind} ${kind === "job" ? jobLink(id) : html`<b>${id}</b>`} ${is_kept && html`<span class="tag">kept</span>`}</span>
`;

function Largest({ users = [], me }) {
  const rows = users.flatMap(({ user, largest }) => largest.map((item) => ({ ...item, user })));
  if (!rows.length) return null;
  rows.sort((one, other) => withShared(other) - withShared(one));
  const button = (item) => {
    if (!me.owns(item) || item.is_active || item.kind === "schedule") return null;
    const { kind, id, user } = item;
    const action = kind === "job" ? removeJob({ id: Number(id), user }) : remove({ name: id, user });
    return html`<${ActionButton} action=${action}>Free<//>`;
  };
  const howToFree = ({ command, is_active }) => html`<span><code>${command}</code>${is_active && ", once it has ended"}</span>`;
  const columns = [
    { title: "What", cell: whatIsStored },
    { title: "Size", class: "figure", cell: (item) => size(item.size_bytes) },
    rows.some((item) => item.shared_bytes) && { title: "Shared", class: "prose named", cell: shared },
    { title: "User", class: "muted", cell: userName },
    { title: "To free it", class: "fill", cell: howToFree },
    me.submits && { title: "Actions", cell: button },
  ];
  return html`
    <${Card} title="Largest of each user">
      <${PagedTable} label="Largest of each user" name="largest" stacked columns=${columns} rows=${rows} />
    <//>
  `;
}

export default function DataSets({ me }) {
  const storage = useView("/v1/storage");
  const columns = [
    { title: "Name", cell: (data) => html`<b>${data.name}</b>` },
    { title: "Version", class: "figure named", cell: (data) => number(data.version) },
    { title: "Files", class: "figure minor", cell: (data) => number(data.files) },
    { title: "Size", class: "figure", cell: (data) => size(data.size_bytes) },
    { title: "User", class: "minor muted", cell: (data) => data.user || data.login || NOTHING },
    { title: "Readers", class: "named", cell: (data) => data.readers.join(", ") || NOTHING },
    { title: "Added", class: "named", cell: (data) => when(data.added_at) },
    { title: "Hosts", class: "fill named", cell: hostsOf },
    me.submits && { title: "Actions", cell: (data) => me.owns(data) && actionsOf(data) },
  ];
  const empty = html`<span>No data sets yet. Add one with <code>depalmactl data add NAME DIR</code>.</span>`;
  const show = ({ data_sets }) => html`
    <${PagedTable} label="Data sets" stacked columns=${columns} rows=${data_sets} rowKey="name" empty=${empty} />
  `;
  return html`
    <${Page} title="Data sets" about="Stored directories, which tasks read with --data NAME." command="depalmactl data ls">
      <${Card}>${loaded(useView("/v1/data"), show)}<//>
      <${Card} title="Disk space by user" command="depalmactl usage --users">${loaded(storage, byUser)}<//>
      <${Largest} users=${storage.data?.users} me=${me} />
    <//>
  `;
}
