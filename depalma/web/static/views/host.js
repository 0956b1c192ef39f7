// One host: its load, its tasks, what happened to it, and draining.

import { post } from "../core/api.js";
import { capital, count, number, parseDuration, percent, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { HostLoad, HostProblems, HostTasks, ifMeasured, reasonOf } from "../parts/host-cards.js";
import { Card, Facts, Figure, loaded, Page, tags, when } from "../parts/layout.js";
import { Marks } from "../parts/marks.js";
import { HostState } from "../parts/state.js";

/** Only the answer to a drain has these problems, so the host's page would never show them. */
const leavesData = ({ check }) => check === "data" || check === "held";

const drain = (name) => ({
  title: `Drain ${name}`,
  verb: "Drain",
  about: "The host gets no new tasks until it is undrained.",
  fields: [
    { name: "reason", label: "Reason" },
    {
      name: "deadline",
      label: "Deadline",
      hint: "Such as 30m: what still runs then is stopped and runs elsewhere. Empty: tasks may finish.",
    },
  ],
  command: (values) => ctl("host", "drain", name, flags(values)),
  run: async ({ reason, deadline }) => {
    const body = { reason, deadline_s: deadline ? parseDuration(deadline) : null };
    const { problems = [] } = await post(`/v1/hosts/${name}/drain`, body);
    return { warnings: problems.filter(leavesData).map(({ text }) => `${capital(text)}.`) };
  },
});

const undrain = (name) => ({
  title: `Undrain ${name}`,
  verb: "Undrain",
  about: "The host takes tasks again.",
  command: () => ctl("host", "undrain", name),
  run: () => post(`/v1/hosts/${name}/undrain`),
});

const declareLost = (name) => ({
  title: `Declare ${name} lost`,
  verb: "Declare lost",
  about: "Its tasks move at once. Do this only if the machine is off: if it is merely cut off, they run twice.",
  command: () => ctl("host", "lost", name),
  run: () => post(`/v1/hosts/${name}/lost`),
});

function Figures({ host }) {
  const { load } = host;
  const known = (text) => ifMeasured(host, text);
  return html`
    <div class="tiles">
      <${Figure} label="Tasks" icon="play" tone="busy" value=${number(host.running)}>in ${count(host.slots, "slot")}<//>
      <${Figure} label="CPU" icon="cpu" value=${known(percent(load.cpu_percent))}>of ${count(host.cpus, "CPU")}<//>
      <${Figure} label="Memory" icon="memory" value=${known(size(load.memory_used_bytes))}>
        of ${size(host.memory_bytes)}
      <//>
      <${Figure} label="Free disk" icon="masters" value=${known(size(load.folder_free_bytes))}>for tasks<//>
    </div>
  `;
}

const pairs = (object) => tags(Object.entries(object).map(([name, value]) => `${name}=${value}`));

const factsOf = (host) => ({
  "State since": when(host.since),
  "Drain deadline": host.deadline_at && when(host.deadline_at),
  User: host.person,
  Address: host.address,
  Groups: tags(host.groups),
  Labels: pairs(host.labels),
  Resources: pairs(host.resources),
  GPUs: host.load.gpus.map((gpu) => gpu.name).join(", ") || host.gpus,
  Priority: host.priority,
  Code: host.code_index > 0 && html`<a href=${href(`/code/${host.code_index}`)}>Entry ${host.code_index}</a>`,
  Agent: host.version && `${host.version} on Python ${host.python}`,
});

function Limits({ host: { limit_methods, isolation } }) {
  const title = (what) => (what === "cpu time" ? "CPU time" : capital(what));
  const facts = {
    ...Object.fromEntries(Object.entries(limit_methods).map(([what, how]) => [title(what), how])),
    People: isolation.method,
    Account: isolation.is_root && "root",
    Keys: isolation.keys.join(" "),
    "Without accounts": isolation.weaker_method,
  };
  return html`
    <details>
      <summary>How it limits tasks</summary>
      <${Facts} facts=${facts} />
    </details>
  `;
}

export default function Host({ id, query, me }) {
  const view = useView(`/v1/hosts/${id}`);
  const history = useView("/v1/history/marks", { host: id, limit: 20 });
  const host = view.data;
  const show = () => html`
    <${HostProblems} host=${host} />
    <${Figures} host=${host} />
    <div class="columns">
      <div class="stack">
        <${HostLoad} host=${host} history=${query.history} />
        <${HostTasks} name=${id} title="Tasks" />
      </div>
      <div class="stack">
        <${Card} title="Details">
          <${Facts} facts=${factsOf(host)} />
          ${host.limits && html`<${Limits} host=${host} />`}
        <//>
        <${Card}
          title="History"
          tools=${html`<a href=${href("/time", { host: id })}>Cluster history</a>`}
          command=${ctl("events", "--cluster", "--host", id)}
        >
          ${loaded(history, ({ marks }) => html`<${Marks} marks=${marks} />`)}
        <//>
      </div>
    </div>
  `;
  const actions =
    host && me.mayManage(host) &&
    html`
      <a class="button" href=${href("/workstation", { host: id })}>Owner's view</a>
      <${ActionButton} action=${host.state.startsWith("drain") ? undrain(id) : drain(id)} />
      ${host.state === "suspect" && me.admin && html`<${ActionButton} action=${declareLost(id)} />`}
    `;
  return html`
    <${Page}
      title=${id}
      above=${[["Hosts", "/hosts"]]}
      badge=${host && html`<${HostState} host=${host} />`}
      about=${host && reasonOf(host)}
      command=${ctl("host", "show", id)}
      actions=${actions}
    >
      ${loaded(view, show)}
    <//>
  `;
}
