// The files that tasks have left, with a preview of one of them.

import { request, saveFile, useFetched } from "../core/api.js";
import { size } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { setQuery, withQuery } from "../core/router.js";
import { ctl } from "../core/text.js";
import { perform } from "./actions.js";
import { Icon } from "./icon.js";
import { Card, Empty, loaded } from "./layout.js";
import { isImage, Preview } from "./preview.js";
import { Choice, Onward } from "./table.js";

// A master has to unpack an archive to list it. For a large one, that waits until somebody asks.
const LARGE_BYTES = 64 * 1024 * 1024;

async function download(task, name) {
  const { content } = await request("GET", withQuery(`/v1/tasks/${task}/file`, { name }));
  saveFile(name.split("/").at(-1), [content]);
}

function Browser({ task, packedBytes, query }) {
  const [wanted, setWanted] = useState(packedBytes < LARGE_BYTES);
  const view = useFetched(wanted && `/v1/tasks/${task}/files`);
  if (!wanted)
    return html`<${Empty}><button onClick=${() => setWanted(true)}>List the files (${size(packedBytes)})</button><//>`;
  const show = ({ files, more }) => {
    if (!files.length) return html`<${Empty}>The task left no files.<//>`;
    const chosen = files.find(({ name }) => name === query.file) ?? files.find(({ name }) => isImage(name)) ?? files[0];
    const entry = ({ name, size_bytes }) => html`
      <li key=${name}>
        <button class="plain" aria-pressed=${name === chosen.name} onClick=${() => setQuery({ file: name })}>
          <bdi>${name}</bdi>
        </button>
        <small class="figure">${size(size_bytes)}</small>
        <button class="plain" aria-label="Download ${name}" onClick=${() => perform(() => download(task, name))}>
          <${Icon} name="download" />
        </button>
      </li>
    `;
    return html`
      <div class="files">
        <ul aria-label="Files of task ${task}">${files.map(entry)}</ul>
        <${Preview} key=${chosen.name} task=${task} file=${chosen} />
      </div>
      ${more && html`<p class="note">There may be more files. The command above gets all of them.</p>`}
    `;
  };
  return loaded(view, show);
}

const FilesCard = ({ id, children }) => html`
  <${Card} title="Result files" command=${ctl("result", id, "--output", "results")}>${children}<//>
`;

export const TaskFiles = ({ task, query }) =>
  task.outputs &&
  html`
    <${FilesCard} id=${task.id}>
      <${Browser} key=${task.attempt} task=${task.id} packedBytes=${task.outputs.size_bytes ?? 0} query=${query} />
    <//>
  `;

/** The chosen file stays when another task is chosen, so that their results can be compared. */
export function JobFiles({ job, query }) {
  const { data } = useView(`/v1/jobs/${job.id}/files`, { after: query.files, limit: 12 });
  if (!data || !(data.tasks.length || query.files)) return null;
  const options = data.tasks.map(({ task }) => [task, task]);
  const { task, size_bytes } = data.tasks.find((one) => one.task === query.of) ?? data.tasks[0] ?? {};
  return html`
    <${FilesCard} id=${job.id}>
      <div class="row apart">
        <${Choice} name="of" label="Task" options=${options} value=${task} resets=${[]} />
        <${Onward} name="files" next=${data.more ? data.tasks.at(-1)?.index : null} />
      </div>
      ${task && html`<${Browser} key=${task} task=${task} packedBytes=${size_bytes} query=${query} />`}
    <//>
  `;
}
