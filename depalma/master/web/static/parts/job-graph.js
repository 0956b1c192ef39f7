// The jobs that are connected with one by dependencies, as a picture.

import { capital, count, number } from "../core/format.js";
import { layOut, NODE } from "../core/graph-layout.js";
import { html, useLayoutEffect, useMemo, useRef, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { href } from "../core/router.js";
import { Icon } from "./icon.js";
import { jobTitle } from "./job-columns.js";
import { Card, loaded } from "./layout.js";
import { doneTasks, iconOf, shownJobState, toneOf, wordOf } from "./state.js";

export const CONDITIONS = { ok: "to succeed", fail: "to fail", any: "to end" };
export const graphTitle = ({ name, first_job: job }) => (name ? `Graph ${name}` : `Graph of job ${job}`);
const pixels = (lengths) => Object.fromEntries(Object.entries(lengths).map(([name, length]) => [name, `${length}px`]));

export function Picture({ jobs, edges, current }) {
  const ids = jobs.map((job) => job.id);
  const { places, lines, width, height } = useMemo(() => layOut(ids, edges), [ids.join()]);
  const [pointed, point] = useState(null);
  const box = useRef();
  const { x, y } = places[current] ?? { x: 0, y: 0 };
  // The current job comes into the middle whenever it moves or the room changes, as when a phone is turned.
  useLayoutEffect(() => {
    const centre = ([{ target, contentRect: room }]) =>
      target.scrollTo(x + (NODE.width - room.width) / 2, y + (NODE.height - room.height) / 2);
    const observer = new ResizeObserver(centre);
    observer.observe(box.current);
    return () => observer.disconnect();
  }, [x, y]);
  const line = ({ source, target, when }, index) => {
    const lit = [source, target].includes(pointed ?? current);
    return html`<path d=${lines[index]} class="${when} ${lit ? "lit" : ""}" />`;
  };
  const node = (job) => {
    const state = shownJobState(job);
    const waits = edges
      .filter(({ target }) => target === job.id)
      .map(({ source, when }) => `It needs job ${source} ${CONDITIONS[when]}.`);
    return html`
      <a
        key=${job.id}
        class="node ${toneOf(state)}"
        href=${href(`/jobs/${job.id}`)}
        style=${pixels({ left: places[job.id].x, top: places[job.id].y, ...NODE })}
        aria-current=${job.id === current ? "page" : null}
        title=${[jobTitle(job), ...waits].join("\n")}
        onPointerEnter=${() => point(job.id)}
        onPointerLeave=${() => point(null)}
        onFocus=${() => point(job.id)}
        onBlur=${() => point(null)}
      >
        <${Icon} name=${iconOf(state)} />
        <b>${jobTitle(job)}</b>
        <small>
          ${`${job.id} · ${capital(wordOf(state))}`}
          ${job.tasks.total > 1 && ` · ${number(doneTasks(job.tasks))}/${number(job.tasks.total)}`}
        </small>
        ${state !== "reused" && job.tasks.reused > 0 && html`<small>${number(job.tasks.reused)} reused</small>`}
      </a>
    `;
  };
  return html`
    <div class="graph" ref=${box} role="group" aria-label="Graph of jobs">
      <div style=${pixels({ width, height })}>
        <svg width=${width} height=${height} aria-hidden="true">${edges.map(line)}</svg>
        ${jobs.map(node)}
      </div>
    </div>
  `;
}

export function JobGraph({ job }) {
  const show = ({ jobs, edges, more }) => {
    const notes = [
      edges.some(({ when }) => when === "any") && "After a dashed line, a job starts however the other one ends.",
      edges.some(({ when }) => when === "fail") && "After a dotted line, a job starts only if the other one fails.",
      more && `These are the nearest ${count(jobs.length, "job")}. Open one to see the jobs around it.`,
    ].filter(Boolean);
    return html`
      <${Picture} jobs=${jobs} edges=${edges} current=${job.id} />
      ${notes.length > 0 && html`<p class="note">${notes.join(" ")}</p>`}
    `;
  };
  const whole = job.graph && html`<a class="button" href=${href(`/jobs/${job.id}/graph`)}>All steps and samples</a>`;
  return html`<${Card} title="Graph" tools=${whole}>${loaded(useView(`/v1/jobs/${job.id}/graph`), show)}<//>`;
}
