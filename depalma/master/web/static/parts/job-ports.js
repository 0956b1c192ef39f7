// The ports of a job, with the commands that reach them. A task's pages are never served under this origin: their
// scripts could act as whoever is signed in.

import { html } from "../core/html.js";
import { ctl } from "../core/text.js";
import { Card, CopyButton, Facts } from "./layout.js";
import { FINAL } from "./state.js";

function commandFor({ id, tags, tasks, asked }, port) {
  if (port === "notebook" && tags.includes("depalma-notebook")) return ctl("notebook", id);
  return ctl("forward", tasks.total > 1 ? `${id}.${asked.first_index}` : id, port);
}

export function Ports({ job }) {
  if (!job.asked?.ports?.length || FINAL.includes(job.state)) return null;
  const row = (port) => {
    const line = commandFor(job, port);
    return [port, html`<div class="copyable"><code>${line}</code><${CopyButton} text=${line} label="Copy it" /></div>`];
  };
  return html`
    <${Card} title="Ports">
      <${Facts} facts=${Object.fromEntries(job.asked.ports.map(row))} />
      <p class="muted">
        Run the command on your machine, and open the URL that it prints.
        ${job.tasks.total > 1 && " Each task has its own ports: the number after the dot chooses the task."}
      </p>
    <//>
  `;
}
