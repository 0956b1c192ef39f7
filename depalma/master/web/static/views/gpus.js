// Which GPUs are free, and who has the others.

import { capital, NOTHING, number, percent, size } from "../core/format.js";
import { html } from "../core/html.js";
import { useView } from "../core/live.js";
import { ctl, flags } from "../core/text.js";
import { gpuUseText } from "../parts/gpu-use.js";
import { Card, hostLink, jobLink, loaded, Page, taskLink } from "../parts/layout.js";
import { Meter, State } from "../parts/state.js";
import { Choice, Filter, offsetOf, Pager, Table, useSettled } from "../parts/table.js";

const part = (gpu, share) => (gpu.memory_bytes ? size(gpu.memory_bytes * share) : percent(100 * share));

function holders(gpu) {
  const line = (holder) => html`
    <p>
      <b>${holder.user}</b>${" "}
      ${holder.task ? [taskLink(holder.task), " ", holder.name] : ["worker of ", jobLink(holder.job, holder.name)]}
      ${holder.share < 1 && ` has ${part(gpu, holder.share)}`}
      <span class="muted">${gpuUseText(holder) && ` · ${gpuUseText(holder)}`}</span>
    </p>
  `;
  return [gpu.holders.map(line), gpu.reason && html`<p class="muted">${capital(gpu.reason)}</p>`];
}

const COLUMNS = [
  { title: "Host", cell: (gpu) => hostLink(gpu.host) },
  { title: "GPU", class: "figure named", cell: (gpu) => gpu.number },
  { title: "Model", cell: (gpu) => html`<span title=${gpu.uuid}>${gpu.model.replace(/^NVIDIA /, "") || NOTHING}</span>` },
  { title: "Memory", class: "figure minor", cell: (gpu) => (gpu.memory_bytes ? size(gpu.memory_bytes) : NOTHING) },
  { title: "State", cell: (gpu) => html`<${State} state=${gpu.state} />` },
  { title: "Free", class: "figure named", cell: (gpu) => (gpu.free_share ? part(gpu, gpu.free_share) : NOTHING) },
  {
    title: "Busy",
    class: "minor",
    cell: ({ busy_percent: busy }) => (busy == null ? NOTHING : html`<${Meter} value=${busy} tone="off" />`),
  },
  { title: "Held by", class: "prose", cell: holders },
];

export default function Gpus({ query: { model, state } }) {
  const view = useView("/v1/gpus", useSettled({ model, state, offset: offsetOf() }));
  const states = Object.entries(view.data?.states ?? {}).map(([one, many]) => [one, `${capital(one)} ${number(many)}`]);
  const empty = model || state ? "No GPU matches." : "No agent has found a GPU.";
  const show = ({ gpus, total }) => html`
    <${Table} label="GPUs" stacked columns=${COLUMNS} rows=${gpus} empty=${empty} />
    <${Pager} total=${total} />
  `;
  const command = ctl("host", "gpus", flags({ model, state }));
  return html`
    <${Page} title="GPUs" about="Which cards are free, and who has the others." command=${command}>
      <${Card}>
        <div class="row" role="search">
          <${Filter} name="model" label="Model" />
          <${Choice} name="state" label="State" options=${[["", "All"], ...states]} />
        </div>
        ${loaded(view, show)}
      <//>
    <//>
  `;
}
