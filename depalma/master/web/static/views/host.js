// One host: its load, its tasks, what happened to it, and taking it out of service.

import { capital, count, number, percent, size, time } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { href, navigate } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { HostLoad, HostProblems, HostTasks, ifMeasured, reasonOf } from "../parts/host-cards.js";
import { Card, Facts, Figure, loaded, Page, tags, when } from "../parts/layout.js";
import { Marks } from "../parts/marks.js";
import { HostState, wordOf } from "../parts/state.js";

const NEVER = "never";

/** Only the answer to a drain has these problems, so the host's page would never show them. */
const leavesData = ({ check }) => check === "data" || check === "held";

function drain({ name, drain_reason: present, deadline_at: end }) {
  const again = present != null;
  const otherwise = end ? `Empty: it stays ${time(end)}. “${NEVER}”: tasks may finish.` : "Empty: tasks may finish.";
  const timeOf = (deadline) => (deadline === NEVER ? "" : deadline);
  const keeps = (deadline) => Boolean(end) && !deadline;
  return {
    title: again ? `Change the drain of ${name}` : `Drain ${name}`,
    verb: again ? "Change drain" : "Drain",
    fields: [
      { name: "reason", label: "Reason", value: present },
      { name: "deadline", key: "deadline_s", label: "Deadline", time: true, hint: `From now, such as 30m. ${otherwise}` },
    ],
    command: ({ reason, deadline }) =>
      ctl("host", "drain", name, flags({ reason, deadline: timeOf(deadline), "keep-deadline": keeps(deadline) })),
    request: ({ reason, deadline }) => ({
      path: `/v1/hosts/${name}/drain`,
      body: { reason, deadline_s: timeOf(deadline) || null, keep_deadline: keeps(deadline) },
    }),
    outcome: ({ state, running, problems = [] }) => ({
      message: `${name} gets no new tasks. It is ${state}${running ? `, with ${count(running, "task")} left` : ""}.`,
      warnings: problems.filter(leavesData).map(({ text }) => `${capital(text)}.`),
    }),
  };
}

const undrain = ({ name }) => ({
  title: `Undrain ${name}`,
  verb: "Undrain",
  command: () => ctl("host", "undrain", name),
  request: () => ({ path: `/v1/hosts/${name}/undrain` }),
  outcome: ({ state }) => ({ message: `The drain of ${name} is over. Its state is “${wordOf(state)}”.` }),
});

const lost = ({ name }) => ({
  title: `Declare ${name} lost`,
  verb: "Declare lost",
  about: "Do this only if the machine is off.",
  command: () => ctl("host", "lost", name),
  request: () => ({ path: `/v1/hosts/${name}/lost` }),
  outcome: () => ({ message: `${name} counts as off.` }),
});

const remove = ({ name }) => ({
  title: `Remove ${name}`,
  verb: "Remove",
  danger: true,
  fields: [{ name: "force", label: "Force it, despite tasks or data there", value: "no", options: ["no", "yes"] }],
  command: ({ force }) => ctl("host", "remove", name, flags({ force: force === "yes" })),
  request: ({ force }) => ({ method: "DELETE", path: `/v1/hosts/${name}`, query: { force: force === "yes" } }),
  outcome({ removed, waits_for: tasks, warning }) {
    navigate(href("/hosts"));
    const message = removed ? `${name} is removed.` : `${name} will be removed after the end of ${count(tasks, "task")}.`;
    return { message, warnings: warning ? [`${capital(warning)}.`] : [] };
  },
});

/** The workstation's view has the host's other actions. */
const ACTIONS = { drain, undrain, lost, remove };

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

export default function Host({ id, query }) {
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
  const button = (name) => ACTIONS[name] && html`<${ActionButton} key=${name} action=${ACTIONS[name](host)} />`;
  const ownersView = html`<a class="button" href=${href("/workstation", { host: id })}>Owner's view</a>`;
  const actions = host && html`${host.actions.includes("pause") && ownersView}${host.actions.map(button)}`;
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
