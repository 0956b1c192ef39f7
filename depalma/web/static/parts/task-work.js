// What a task has produced: its curves, its output and its files.

import { html } from "../core/html.js";
import { TaskCurves } from "./curves.js";
import { Output } from "./output.js";
import { LiveFiles, TaskFiles, TaskLeftFiles } from "./result-files.js";
import { FAILED } from "./state.js";

export function TaskWork({ job, task, query }) {
  const curves = html`<${TaskCurves} job=${job} task=${task} />`;
  const hasFailed = FAILED.includes(task.state);
  const isRunning = ["running", "suspended"].includes(task.state);
  return html`
    ${!hasFailed && curves}
    <${Output} task=${task} query=${query} />
    ${isRunning && html`<${LiveFiles} key=${task.attempt} task=${task} query=${query} />`}
    <${TaskFiles} task=${task} query=${query} />
    ${!job.removed && html`<${TaskLeftFiles} task=${task} query=${query} />`}
    ${hasFailed && curves}
  `;
}
