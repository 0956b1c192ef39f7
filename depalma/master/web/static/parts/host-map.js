// All hosts at a glance.

import { count } from "../core/format.js";
import { html } from "../core/html.js";
import { href, navigate, path } from "../core/router.js";
import { Icon } from "./icon.js";
import { Command, Empty } from "./layout.js";
import { StateMap } from "./map.js";
import { Counts, iconOf, toneOf, wordOf } from "./state.js";

// Up to so many hosts are shown by name. Beyond that, each is a square.
const FEW_HOSTS = 48;

/** Returns the columns of /v1/host-map as rows. */
export const mappedHosts = ({ names, states, running }) =>
  names.map((name, index) => ({ name, state: states[index], running: running[index] }));

export function HostMap({ hosts, open = (name) => navigate(href(path`/hosts/${name}`)) }) {
  if (!hosts.length)
    return html`
      <${Empty}>
        No host has joined yet.
        <${Command} text="depalmactl host invite ws1" />
      <//>
    `;
  const states = hosts.map(({ state, running }) => (state !== "up" ? state : running ? "working" : "idle"));
  const counts = { working: 0, idle: 0 };
  for (const state of states) counts[state] = (counts[state] ?? 0) + 1;
  const describe = (index) => `${hosts[index].name}: ${wordOf(states[index])}, ${count(hosts[index].running, "task")}`;
  const chip = ({ name, running }, index) => html`
    <button key=${name} class=${toneOf(states[index])} title=${describe(index)} onClick=${() => open(name)}>
      <${Icon} name=${iconOf(states[index])} />
      <bdi>${name}</bdi>
      ${running > 0 && html`<small>${running}</small>`}
    </button>
  `;
  if (hosts.length <= FEW_HOSTS)
    return html`
      <${Counts} counts=${counts} />
      <div class="chips" role="group" aria-label="Hosts">${hosts.map(chip)}</div>
    `;
  return html`
    <${Counts} counts=${counts} />
    <${StateMap}
      label="Hosts"
      states=${states}
      describe=${describe}
      open=${(index) => open(hosts[index].name)}
      hint="A square is a host."
    />
  `;
}
