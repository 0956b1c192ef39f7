// A host as its owner sees it: who computes here, what that takes, and "not now".

import { post } from "../core/api.js";
import { count, duration, exactDuration, percent, size, sum, time } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { now, useView } from "../core/live.js";
import { path } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { ActionButton, askIfLossy, perform } from "../parts/actions.js";
import { HostLoad, HostProblems, HostTasks, ifMeasured, reasonOf } from "../parts/host-cards.js";
import { Icon } from "../parts/icon.js";
import { Card, Command, Empty, Facts, Figure, loaded, Page } from "../parts/layout.js";
import { HostState } from "../parts/state.js";
import { Choice } from "../parts/table.js";

const PAUSES = [
  ["30m", "for 30 minutes"],
  ["2h", "for 2 hours"],
  ["8h", "for 8 hours"],
  ["", "until I say so"],
];

const pause = (name, length) => ({
  title: `Pause ${name}`,
  verb: "Pause",
  command: () => ctl("host", "pause", name, flags({ for: length })),
  request: () => ({ path: `/v1/hosts/${name}/pause`, body: length ? { for_s: length } : {} }),
  outcome: () => ({ message: `${name} is paused.` }),
});

// Each button keeps its place and its meaning, so that a second press cannot undo the first.
function Switch({ host: { name, actions } }) {
  const [length, setLength] = useState("2h");
  const notNow = () => askIfLossy(pause(name, length));
  const goOn = () => perform(() => post(`/v1/hosts/${name}/unpause`), `${name} may compute again.`);
  const isPaused = actions.includes("unpause");
  return html`
    <div class="row apart">
      <div class="row">
        <button class=${isPaused ? "large" : "primary large"} onClick=${notNow}><${Icon} name="pause" />Not now</button>
        <select aria-label="How long" value=${length} onChange=${(event) => setLength(event.target.value)}>
          ${PAUSES.map(([value, text]) => html`<option value=${value}>${text}</option>`)}
        </select>
        ${isPaused && html`<button class="primary large" onClick=${goOn}><${Icon} name="play" />Let it compute</button>`}
      </div>
      <${Command} text=${isPaused ? ctl("host", "unpause", name) : pause(name, length).command()} />
    </div>
  `;
}

const editRules = ({ name, owner_policy: policy }) => ({
  title: `When ${name} may compute`,
  verb: "Save",
  fields: [
    {
      name: "idle_s",
      label: "After being idle for",
      value: policy.idle_s && exactDuration(policy.idle_s),
      time: true,
      required: true,
      hint: "Such as 15m. 0: also while I work.",
    },
    {
      name: "cpu_percent",
      label: "While my programs use less CPU than (%)",
      value: policy.cpu_percent,
      type: "number",
      step: "any",
      required: true,
      hint: "0: whatever they use.",
    },
    {
      name: "hours",
      label: "During these hours",
      value: policy.hours,
      hint: "Such as mon-fri 18:00-08:00, sat-sun. Empty: always.",
    },
  ],
  command: (values) => ctl("host", "set", name, flags({ owner: Object.entries(values).map((pair) => pair.join("=")) })),
  request: (values) => ({
    method: "PATCH",
    path: `/v1/hosts/${name}/owner`,
    body: { ...values, cpu_percent: Number(values.cpu_percent) },
  }),
  outcome: () => ({ message: `${name} follows these rules now.` }),
});

function Rules({ host }) {
  const mine = host.actions.includes("owner");
  const policy = host.owner_policy;
  const after = (seconds) => (seconds == null ? "Never" : seconds ? `After ${duration(seconds)}` : "At once");
  const conditions = {
    Hours: policy.hours || "Always",
    "Idle for": policy.idle_s ? duration(policy.idle_s) : "Does not matter",
    "My CPU use": policy.cpu_percent ? `Below ${percent(policy.cpu_percent)}` : "Does not matter",
    "My GPU use": policy.gpu_percent && `Below ${percent(policy.gpu_percent)}`,
  };
  const steps = {
    "Slow down": after(policy.lower_s),
    "Stand still": after(policy.suspend_s),
    "Move away": after(policy.requeue_s),
  };
  return html`
    <${Card} title="When it may compute" tools=${mine && html`<${ActionButton} action=${editRules(host)}>Change<//>`}>
      <${Facts} facts=${conditions} />
      <h3>When I need it, tasks</h3>
      <${Facts} facts=${steps} />
    <//>
  `;
}

function sentence({ pause, name }, users) {
  if (pause && (pause.until ?? Infinity) > now())
    return `${name} is yours ${pause.until ? `until ${time(pause.until)}` : "until you let it compute again"}.`;
  if (!users.length) return `Nobody computes on ${name} right now.`;
  return `${new Intl.ListFormat("en").format(users)} ${users.length === 1 ? "computes" : "compute"} on ${name}.`;
}

function Body({ host, query, me }) {
  const users = Object.keys(useView(`/v1/hosts/${host.name}/tasks`).data?.users ?? {}).map(
    (user) => user || "somebody",
  );
  const measured = useView(me.submits && "/v1/ps", { host: host.name }).data;
  const memory = measured
    ? sum(measured.processes.map((process) => process.rss_bytes))
    : (host.taken.memory_bytes ?? 0);
  const left = ifMeasured(host, size(host.load.memory_available_bytes));
  return html`
    <${HostProblems} host=${host} />
    <${Card}>
      ${host.actions.includes("pause") && html`<${Switch} host=${host} />`}
      <p class="lead">${sentence(host, users)}</p>
    <//>
    <div class="tiles">
      <${Figure} label="Tasks here" icon="play" tone="busy" value=${host.running}>
        ${host.owner_step || `in ${count(host.slots, "slot")}`}
      <//>
      <${Figure} label="CPU they take" icon="cpu" value=${ifMeasured(host, percent(host.load.tasks_cpu_percent))}>
        of ${count(host.cpus, "CPU")}
      <//>
      <${Figure} label=${measured ? "Memory they take" : "Memory asked for"} icon="memory" value=${size(memory)}>
        of ${size(host.memory_bytes)}
      <//>
      <${Figure} label="Left for me" icon="person" tone="owner" value=${left}>of memory<//>
    </div>
    <div class="columns">
      <div class="stack">
        <${HostTasks} name=${host.name} title="Who computes here" />
        <${HostLoad} host=${host} history=${query.history} />
      </div>
      <${Rules} host=${host} />
    </div>
  `;
}

export default function Workstation({ query, me }) {
  const name = query.host ?? me.hosts[0];
  const view = useView(name && path`/v1/hosts/${name}`);
  const host = view.data;
  const none = html`
    <${Card}>
      <${Empty}>
        <p>
          No workstation is yours yet. With a personal token, you see here who computes on yours, and can say “not now”.
        </p>
        <p>An administrator gives a host to a user:</p>
        <${Command} text=${ctl("host", "set", "HOST", "--person", me.name || "NAME")} />
      <//>
    <//>
  `;
  const mine =
    me.hosts.length > 1 &&
    html`<${Choice} name="host" label="Workstation" fallback=${name} options=${me.hosts.map((one) => [one, one])} />`;
  return html`
    <${Page}
      title=${!name || me.hosts.includes(name) ? "Lend my computer" : `Workstation ${name}`}
      actions=${mine}
      badge=${host && html`<${HostState} host=${host} />`}
      about=${host && reasonOf(host)}
    >
      ${name
        ? loaded(view, () => html`<${Body} host=${host} query=${query} me=${me} />`)
        : none}
    <//>
  `;
}
