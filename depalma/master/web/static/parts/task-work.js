// What a task has produced: its curves, its output and its files.

import { html, useRef } from "../core/html.js";
import { CheckpointFiles } from "./checkpoint.js";
import { TaskCurves } from "./curves.js";
import { Output } from "./output.js";
import { LiveFiles, TaskFiles, TaskLeftFiles } from "./result-files.js";
import { FAILED } from "./state.js";

export function TaskWork({ job, task, query }) {
  const curves = html`<${TaskCurves} job=${job} task=${task} />`;
  // Remembered, because a task has no progress for a moment after a retry or a change of leader.
  const hasReported = useRef(false);
  if (task.progress) hasReported.current = true;
  // Every task gets plots of CPUs and memory after a few seconds. Above the output they would push its end out of sight.
  const curvesFirst = hasReported.current && !FAILED.includes(task.state);
  const isRunning = ["running", "suspended"].includes(task.state);
  return html`
    ${curvesFirst && curves}
    <${Output} task=${task} query=${query} />
    ${isRunning && html`<${LiveFiles} key=${task.attempt} task=${task} query=${query} />`}
    <${TaskFiles} task=${task} query=${query} />
    <${CheckpointFiles} task=${task} query=${query} />
    ${!job.removed && html`<${TaskLeftFiles} task=${task} query=${query} />`}
    ${!curvesFirst && curves}
  `;
}
