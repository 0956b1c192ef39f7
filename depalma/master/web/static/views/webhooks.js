// Who is told what happens, and whether they listen.

import { call, post } from "../core/api.js";
import { count, parseList, time } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { path } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { ActionButton, removal } from "../parts/actions.js";
import { Card, Empty, Facts, loaded, Notice, Page, tags } from "../parts/layout.js";
import { State } from "../parts/state.js";

const ADD = {
  title: "Add a webhook",
  verb: "Add",
  fields: [
    { name: "name", label: "Name", required: true },
    { name: "url", label: "URL", required: true },
    {
      name: "kinds",
      label: "Events",
      value: "job.finished",
      required: true,
      hint: "With commas between them; task.* stands for all of tasks.",
    },
  ],
  command: ({ name, url, kinds }) =>
    ctl("webhook", "add", name || "NAME", url || "URL", flags({ event: parseList(kinds) })),
  async run(values) {
    const { secret } = await post("/v1/webhooks", { ...values, kinds: parseList(values.kinds) });
    return { secret, message: "This secret signs the deliveries." };
  },
};

const actionsOf = ({ name, by, oldest, last }) => [
  {
    title: `Send a test event to ${name}`,
    verb: "Test",
    about: "Events that already wait are sent first. The test waits up to 10 seconds for the receiver.",
    command: () => ctl("webhook", "test", name),
    async run() {
      const { id, problem } = await post(path`/v1/webhooks/${name}/test?wait=10s`);
      if (problem) throw new Error(`Event ${id} is not delivered: ${problem}.`);
      return { message: `Event ${id} was delivered to ${name}.` };
    },
  },
  {
    title: `Deliver events to ${name} again`,
    verb: "Replay",
    fields: [
      {
        name: "from",
        label: "From id",
        type: "number",
        required: true,
        hint: last ? `Ids ${oldest} to ${last} are kept.` : "There are none yet.",
      },
    ],
    command: ({ from }) => ctl("webhook", "replay", name, "--from", from || "ID"),
    async run({ from }) {
      const { waiting } = await post(path`/v1/webhooks/${name}/replay`, { from: Number(from) });
      return { message: `${count(waiting, "event")} will be sent to ${name}, starting with id ${from}.` };
    },
  },
  {
    ...removal(`the webhook ${name}`, by),
    about: "Events that wait are not delivered.",
    command: () => ctl("webhook", "remove", name),
    run: () => call("DELETE", path`/v1/webhooks/${name}`),
  },
];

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
    Waiting: hook.waiting && `${count(hook.waiting, "event")}, from id ${Math.max(hook.delivered + 1, hook.oldest)}`,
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
