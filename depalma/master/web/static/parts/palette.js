// One field that leads everywhere: to views, jobs, hosts, and the actions of the present view.

import { useFetched } from "../core/api.js";
import { capital } from "../core/format.js";
import { html, useLayoutEffect, useState } from "../core/html.js";
import { theme } from "../core/preferences.js";
import { href, navigate, path } from "../core/router.js";
import { menuFor } from "../routes.js";
import { ask } from "./actions.js";
import { Icon } from "./icon.js";
import { jobTitle } from "./job-columns.js";
import { iconOf, wordOf } from "./state.js";
import { submitJob } from "./submit.js";

const link = (text, to, icon, hint) => ({ text, icon, hint, run: () => navigate(href(to)) });
const action = (text, run) => ({ text, icon: "play", hint: "Action", run });

function fixedEntries(me) {
  const buttons = [...document.querySelectorAll(".page-head [data-action]")];
  return [
    ...buttons.map((button) => action(button.title, () => button.click())),
    ...(me.submits ? [action("Submit a job", () => ask(submitJob(me)))] : []),
    ...menuFor(me).flat().map(([text, to, icon]) => link(text, to, icon, "View")),
    ...theme.choices.map((choice) => action(`Use the ${choice} theme`, () => theme.set(choice))),
  ];
}

/** Returns what fits the text, and whether the masters have answered for it. */
function useEntries(me, text) {
  const jobs = useFetched(text && "/v1/search/jobs", { q: text, limit: 6 });
  const hosts = useFetched(text && "/v1/search/hosts", { q: text, limit: 4 });
  const words = text.toLowerCase().split(/\s+/);
  const fits = (entry) => words.every((word) => ` ${entry.text.toLowerCase()}`.includes(` ${word}`));
  const entries = fixedEntries(me).filter(fits);
  if (/^\d+$/.test(text)) entries.unshift(link(`Job ${text}`, `/jobs/${text}`, "jobs", "Job"));
  if (/^\d+\.\d+$/.test(text)) entries.unshift(link(`Task ${text}`, `/tasks/${text}`, "jobs", "Task"));
  const local = entries.length;
  for (const { name } of hosts.data?.hosts ?? []) entries.push(link(name, path`/hosts/${name}`, "host", "Host"));
  for (const job of jobs.data?.jobs ?? [])
    entries.push(link(`${job.id} ${jobTitle(job)}`, `/jobs/${job.id}`, iconOf(job.state), capital(wordOf(job.state))));
  return { entries, local, answered: !text || (jobs.pending === false && hosts.pending === false) };
}

export function Palette({ me, close }) {
  const [text, setText] = useState("");
  const [wanted, choose] = useState(0);
  const [entered, setEntered] = useState(false);
  const { entries, local, answered } = useEntries(me, text.trim());
  const chosen = Math.max(0, Math.min(wanted, entries.length - 1));
  const run = (entry) => {
    close();
    entry.run();
  };
  useLayoutEffect(() => void document.getElementById(`entry-${chosen}`)?.scrollIntoView({ block: "nearest" }), [chosen]);
  // A quick typist presses Enter before the answer is here. It must not open what an earlier text has found.
  useLayoutEffect(() => {
    if (!entered || !(answered || chosen < local)) return;
    setEntered(false);
    if (entries.length) run(entries[chosen]);
  });
  const press = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.isComposing || !(step || event.key === "Enter")) return;
    event.preventDefault();
    if (step) choose((chosen + step + entries.length) % (entries.length || 1));
    else setEntered(true);
  };
  const type = (event) => {
    setText(event.target.value);
    choose(0);
  };
  const option = (entry, index) => html`
    <li
      id="entry-${index}"
      role="option"
      aria-selected=${index === chosen}
      onPointerMove=${() => choose(index)}
      onClick=${() => run(entry)}
    >
      <${Icon} name=${entry.icon} />
      <bdi>${entry.text}</bdi>
      <small>${entry.hint}</small>
    </li>
  `;
  return html`
    <input
      role="combobox"
      aria-label="Search jobs, hosts, views and actions"
      placeholder="Search jobs, hosts, views and actions"
      aria-expanded=${entries.length > 0}
      aria-controls="entries"
      aria-activedescendant=${entries.length ? `entry-${chosen}` : null}
      autocomplete="off"
      maxlength="200"
      value=${text}
      onInput=${type}
      onKeyDown=${press}
    />
    <ul id="entries" role="listbox" aria-label="Results" hidden=${!entries.length}>${entries.map(option)}</ul>
    ${!entries.length && html`<p class="empty" role="status">${answered ? "Nothing matches." : "Searching…"}</p>`}
  `;
}
