// Who is told what happens, and whether they listen.

import { count, parseList, time } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { path } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { ActionButton, removal } from "../parts/actions.js";
import { Card, Empty, Facts, loaded, Notice, Page, tags } from "../parts/layout.js";
import { State } from "../parts/state.js";

const settingFields = (url, kinds) => [
  { name: "url", label: "URL", value: url, required: true },
  {
    name: "kinds",
    label: "Events",
    value: kinds.join(", "),
    required: true,
    hint: "With commas between them; task.* stands for all of tasks.",
  },
];
const settingsOf = (values) => ({ ...values, kinds: parseList(values.kinds) });

const ADD = {
  title: "Add a webhook",
  verb: "Add",
  fields: [{ name: "name", label: "Name", required: true }, ...settingFields("", ["job.finished"])],
  command: ({ name, url, kinds }) =>
    ctl("webhook", "add", name || "NAME", url || "URL", flags({ event: parseList(kinds) })),
  request: (values) => ({ path: "/v1/webhooks", body: settingsOf(values) }),
  outcome: ({ secret }) => ({ secret, message: "This secret signs the deliveries." }),
};

const test = ({ name }) => ({
  title: `Send a test event to ${name}`,
  verb: "Test",
  about: "The test waits up to 10 seconds for the receiver.",
  command: () => ctl("webhook", "test", name),
  request: () => ({ path: path`/v1/webhooks/${name}/test`, query: { wait: "10s" } }),
  outcome({ id, problem }) {
    if (problem) throw new Error(`Event ${id} is not delivered: ${problem}.`);
    return { message: `Event ${id} was delivered to ${name}.` };
  },
});

const change = ({ name, url, kinds }) => ({
  title: `Change the webhook ${name}`,
  verb: "Change",
  fields: settingFields(url, kinds),
  command: (values) => ctl("webhook", "set", name, flags({ url: values.url, event: parseList(values.kinds) })),
  request: (values) => ({ method: "PATCH", path: path`/v1/webhooks/${name}`, body: settingsOf(values) }),
});

/** A replay and a skip both say from which id a webhook goes on. Only a skip may pass over events that wait. */
const goOn = ({ name, oldest, last }, value, skip) => ({
  fields: [
    {
      name: "from",
      label: skip ? "Go on from id" : "From id",
      type: "number",
      value,
      required: true,
      hint: last ? `Ids ${oldest} to ${last} are kept.` : "There are none yet.",
    },
  ],
  command: ({ from }) => ctl("webhook", "replay", name, "--from", from || "ID", flags({ skip })),
  request: ({ from }) => ({ path: path`/v1/webhooks/${name}/replay`, body: { from: Number(from), skip } }),
});

const replay = (hook) => ({
  title: `Deliver events to ${hook.name} again`,
  verb: "Replay",
  ...goOn(hook, "", false),
  outcome: ({ last }, { from }) =>
    last >= Number(from)
      ? { message: `Events are sent to ${hook.name}, starting with id ${from}.` }
      : { message: "Nothing is sent.", warnings: [`There is no event from id ${from} on.`] },
});

const nextId = ({ delivered, oldest }) => Math.max(delivered + 1, oldest);

const skip = (hook) => ({
  title: `Skip the event that blocks ${hook.name}`,
  verb: "Skip",
  danger: true,
  ...goOn(hook, nextId(hook) + 1, true),
});

const remove = ({ name, by }) => ({
  ...removal(`the webhook ${name}`, by),
  command: () => ctl("webhook", "remove", name),
  request: () => ({ method: "DELETE", path: path`/v1/webhooks/${name}` }),
  outcome: () => ({ message: `The webhook ${name} is removed.` }),
});

const actionsOf = (hook) =>
  [test, hook.url.startsWith("http") && change, replay, hook.error && hook.waiting && skip, remove] // Mail has no URL.
    .filter(Boolean)
    .map((action) => action(hook));

function stateOf({ error, waiting }) {
  if (error) return html`<${State} state="failed">Failing<//>`;
  return waiting ? html`<${State} state="running">Sending<//>` : html`<${State} state="up">Nothing waits<//>`;
}

function Webhook({ hook }) {
  const facts = {
    State: stateOf(hook),
    Since: hook.failing_since && time(hook.failing_since),
    URL: html`<code>${hook.url}</code>`,
    Events: tags(hook.kinds),
    "Only jobs": hook.jobs.join(", "),
    "Only tags": tags(hook.tags),
    "Only users": tags(hook.users),
    "Last id": hook.last,
    Waiting: hook.waiting && `${count(hook.waiting, "event")}, from id ${nextId(hook)}`,
    Dropped: hook.missing && count(hook.missing, "event"),
  };
  const buttons = actionsOf(hook).map((action) => html`<${ActionButton} action=${action} />`);
  return html`
    <${Card} title=${hook.name} tools=${html`<div class="row">${buttons}</div>`}>
      <${Facts} facts=${facts} />
      ${hook.error && html`<${Notice} tone="bad">${hook.error}<//>`}
    <//>
  `;
}

export default function Webhooks({ me }) {
  const show = ({ webhooks }) =>
    webhooks.length
      ? html`
          <div class="columns even">
            ${webhooks.map((hook) => html`<${Webhook} key=${hook.name} hook=${hook} />`)}
          </div>
        `
      : html`<${Card}><${Empty}>No webhooks yet.<//><//>`;
  return html`
    <${Page}
      title="Webhooks"
      about="Addresses that are told what happens, in order."
      command="depalmactl webhook ls"
      actions=${me.admin && html`<${ActionButton} primary action=${ADD}>Add a webhook<//>`}
    >
      ${loaded(useView("/v1/webhooks"), show)}
    <//>
  `;
}
