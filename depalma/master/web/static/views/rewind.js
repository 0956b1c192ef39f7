// Any past moment of the cluster: who led, which hosts were there, what ran where.

import { useFetched } from "../core/api.js";
import { count, dateTime, number } from "../core/format.js";
import { html, useMemo } from "../core/html.js";
import { now, status, useView } from "../core/live.js";
import { zone } from "../core/preferences.js";
import { href, setQuery } from "../core/router.js";
import { useStore } from "../core/store.js";
import { ctl, flags } from "../core/text.js";
import { HostMap } from "../parts/host-map.js";
import {
  Card,
  CopyButton,
  Empty,
  Figure,
  hostLink,
  jobLink,
  loaded,
  Notes,
  Notice,
  Page,
  taskLink,
  when,
} from "../parts/layout.js";
import { Marks } from "../parts/marks.js";
import { MomentField } from "../parts/moment-field.js";
import { State } from "../parts/state.js";
import { Choice, PagedTable } from "../parts/table.js";
import { TimeStrip } from "../parts/time-strip.js";

const SPANS = [
  [300, "5m"],
  [3600, "1h"],
  [21600, "6h"],
  [86400, "1d"],
  [604800, "7d"],
  [2592000, "30d"],
];
const JOBS = [
  { title: "Job", class: "fill", cell: (job) => jobLink(job.id, job.name) },
  { title: "User", class: "muted", cell: (job) => job.user },
  { title: "Running tasks", class: "figure", cell: (job) => number(job.running) },
];
const TASKS = [
  { title: "Task", cell: (task) => taskLink(task.id) },
  { title: "Host", cell: (task) => hostLink(task.host) },
  { title: "From", class: "muted", cell: (task) => when(task.started_at) },
  { title: "Until", class: "minor muted", cell: (task) => when(task.finished_at) },
  { title: "Outcome", cell: (task) => html`<${State} state=${task.state} />` },
];

function Moment({ moment: { leader, term, running, queued, hosts, jobs, tasks, marks, notes }, host }) {
  const up = hosts.filter(({ state }) => state === "up").length;
  const shown = host ? hosts.find(({ name }) => name === host)?.running : running;
  const everywhere = host && html`<button onClick=${() => setQuery({ host: null })}>All hosts</button>`;
  return html`
    <div class="tiles">
      <${Figure} label="Leader" icon="crown" tone=${leader ? "busy" : "bad"} value=${leader || "None"}>
        ${leader ? `term ${term}` : "or not recorded"}
      <//>
      <${Figure} label="Running tasks" icon="play" tone="busy" value=${number(shown)}>
        ${host ? `on ${host}` : "on all hosts"}
      <//>
      <${Figure} label="Waiting tasks" icon="clock" value=${number(queued)}>in the queue<//>
      <${Figure} label="Hosts up" icon="host" tone="good" value=${number(up)}>of ${count(hosts.length, "host")}<//>
    </div>
    <${Notes} notes=${notes} />
    <div class="columns">
      <div class="stack">
        <${Card} title="Jobs that ran">
          <${PagedTable}
            label="Jobs that ran"
            name="jobs"
            pageRows=${10}
            columns=${JOBS}
            rows=${jobs}
            empty="Nothing ran."
          />
        <//>
        <${Card} title=${host ? `What ran on ${host}` : "What ran where"} tools=${everywhere}>
          <${PagedTable} label="Tasks that ran" pageRows=${10} columns=${TASKS} rows=${tasks} empty="Nothing ran." />
          ${!host && running > tasks.length &&
          html`<p class="note">${tasks.length} of ${number(running)}. Click a host for its tasks.</p>`}
        <//>
      </div>
      <div class="stack">
        <${Card} title="Hosts then">
          ${hosts.length
            ? html`
                <${HostMap} hosts=${hosts} open=${(name) => setQuery({ host: name, offset: null })} />
              `
            : html`
                <${Empty}>None is recorded.<//>
              `}
        <//>
        <${Card} title="Just before"><${Marks} marks=${marks} /><//>
      </div>
    </div>
  `;
}

/** The link names the master that answers now, since the one that served this page may be gone. */
function LinkTo({ query }) {
  const { origin = location.origin } = useStore(status);
  return html`<${CopyButton} text=${origin + href("/time", query)}>Link to this second<//>`;
}

export default function Rewind({ query }) {
  const { host } = query;
  const span = Number(query.span) || 3600;
  const chosen = Number(query.at) || null;
  // With a moment the strip stands still, around it or up to `until`; without one it follows the present.
  const isToCome = chosen > now() + 1;
  const around = useMemo(() => chosen && Math.ceil(Math.min(now(), chosen + span / 2)), [chosen, span]);
  const until = chosen && (Number(query.until) || around);
  const history = useView("/v1/history", {
    ...(until ? { since: Math.max(0, until - span), until } : { last_s: span }),
    bins: 900,
  });
  const at = chosen ?? Math.floor(now());
  const moment = useFetched(!isToCome && "/v1/history/moment", { at, host });
  const shown = useMemo(
    () =>
      loaded(moment, (data) => html`<${Moment} moment=${data} host=${host} />`),
    [moment.data, moment.error, query.offset, query.jobs, zone.value],
  );
  const choose = (wanted) => {
    if (wanted !== chosen)
      setQuery({ at: Math.min(wanted, Math.floor(now())), until: until ?? Math.ceil(now()), offset: null, jobs: null });
  };
  const shift = (by) => setQuery({ at: at + by < now() ? at + by : null, until: null });
  const last = SPANS.find(([seconds]) => seconds === span)?.[1] ?? `${span}s`;
  const period = until ? { since: `@${Math.max(0, until - span)}`, until: `@${until}` } : { since: last };
  return html`
    <${Page}
      title="Cluster history"
      about="The cluster at ${dateTime(at)} ${zone.value}"
      command=${ctl("events", "--at", `@${at}`, flags({ host }))}
      actions=${html`<${LinkTo} query=${{ ...query, at }} />`}
    >
      <${Card} command=${ctl("events", "--counts", flags(period))}>
        <div class="row apart">
          <${Choice} name="span" label="Time span" fallback="3600" options=${SPANS} resets=${["until"]} />
          <div class="row">
            <${MomentField} label="Go to" name="at" resets=${{ until: null }} />
            <button onClick=${() => shift(-span / 2)}>Earlier</button>
            <button aria-disabled=${!chosen} onClick=${() => shift(span / 2)}>Later</button>
            <button aria-disabled=${!chosen} onClick=${() => shift(Infinity)}>Now</button>
          </div>
        </div>
        ${loaded(
          history,
          (data) => html`
            <${TimeStrip} history=${data} at=${at} latest=${now()} choose=${choose} />
            <${Notes} notes=${data.notes} />
          `,
        )}
      <//>
      ${isToCome ? html`<${Notice} tone="idle" icon="clock">This moment is still to come, so nothing is known about it.<//>` : shown}
    <//>
  `;
}
