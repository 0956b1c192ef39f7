// The files that tasks have left, with a preview of one of them.

import { bytesOf, useFetched } from "../core/api.js";
import { number, size } from "../core/format.js";
import { html, useEffect, useState } from "../core/html.js";
import { listLeftFiles, listLiveFiles } from "../core/host-files.js";
import { useView } from "../core/live.js";
import { setQuery, withQuery } from "../core/router.js";
import { ctl } from "../core/text.js";
import { Download } from "./download.js";
import { Card, Empty, loaded, Notes } from "./layout.js";
import { isImage, Preview } from "./preview.js";
import { FAILED, failedTasks, statesOf } from "./state.js";
import { Choice, offsetOf, Onward } from "./table.js";

// A master has to unpack an archive to list it. For a large one, that waits until somebody asks.
const LARGE_BYTES = 64 * 1024 * 1024;
// A download is held in the browser's memory until it is whole.
const MAX_DOWNLOAD_BYTES = 2 * 1024 ** 3;
const [MAX_FILES, MAX_PROBLEMS, MAX_TASKS] = [1000, 5, 12];

/** `file` is the task's own, if its job has a task for each file. */
const taskOption = (id, file) => [id, [id, file && html`${" "}<code>${file}</code>`]];

async function partsOf({ size_bytes, read }, onBytes) {
  if (size_bytes > MAX_DOWNLOAD_BYTES) throw new Error("This file is too large for the browser. Use the command above the list.");
  return [await read(undefined, onBytes)];
}

/** `parameter` is where the address names the chosen file. */
function FileList({ task, version, files, more, query, parameter }) {
  const whose = version ? `version ${version} of task ${task}` : `task ${task}`;
  if (!files.length) return html`<${Empty}>There are no files to show.<//>`;
  const chosen = files.find(({ name }) => name === query[parameter]) ?? files.find(({ name }) => isImage(name)) ?? files[0];
  const entry = (file) => html`
    <li key=${file.name}>
      <button class="plain" aria-pressed=${file === chosen} onClick=${() => setQuery({ [parameter]: file.name })}>
        <bdi>${file.name}</bdi>
      </button>
      <small class="figure">${size(file.size_bytes)}</small>
      <${Download}
        class="plain"
        aria-label="Download ${file.name}"
        of="${parameter} ${whose}"
        name=${file.name}
        read=${(onBytes) => partsOf(file, onBytes)}
      />
    </li>
  `;
  return html`
    <div class="files">
      <ul aria-label="Files of ${whose}">${files.map(entry)}</ul>
      <${Preview} key=${chosen.name} file=${chosen} />
    </div>
    ${more && html`<p class="note">There may be more files. The command above gets all of them.</p>`}
  `;
}

const linkNotes = (links) => [
  ...links.slice(0, MAX_PROBLEMS).map(([name, target]) => `${name} is a link to ${target}.`),
  ...(links.length > MAX_PROBLEMS ? [`The command above gets all ${number(links.length)} links.`] : []),
];

/** The result files of a task, or those of the version `checkpoint`. */
export function StoredFiles({ task, checkpoint, packedBytes, query }) {
  const [wanted, setWanted] = useState(packedBytes < LARGE_BYTES);
  const parameter = checkpoint ? "saved" : "file";
  const offset = offsetOf(`${parameter}_from`);
  const view = useFetched(wanted && `/v1/tasks/${task}/files`, { checkpoint, offset: offset || null });
  if (!wanted)
    return html`<${Empty}><button onClick=${() => setWanted(true)}>List the files (${size(packedBytes)})</button><//>`;
  const read = async (name, limit, onBytes) =>
    new Blob([await bytesOf(withQuery(`/v1/tasks/${task}/file`, { name, limit, checkpoint }), onBytes)]);
  const readable = (file) => ({ ...file, read: (...how) => read(file.name, ...how) });
  const show = ({ files, links, more }) => html`
    <${FileList} task=${task} version=${checkpoint} files=${files.map(readable)} query=${query} parameter=${parameter} />
    <${Onward} name="${parameter}_from" next=${more ? offset + files.length + Object.keys(links).length : null} />
    <${Notes} notes=${linkNotes(Object.entries(links))} />
  `;
  return loaded(view.pending ? {} : view, show);
}

/** The files are listed once, and again when the `key` of this component changes. */
function HostBrowser({ task, list, query }) {
  const [answer, setAnswer] = useState({});
  useEffect(() => void list(task).then((data) => setAnswer({ data }), (error) => setAnswer({ error })), []);
  if (answer.error) return html`<${Notes} notes=${[answer.error.message]} />`;
  const show = (listed) => {
    const files = listed.filter(({ problem }) => !problem);
    const problems = listed.filter(({ problem, is_directory }) => problem && !is_directory);
    const notes = problems.slice(-MAX_PROBLEMS).map(({ name, problem }) => `Not shown: ${name} (${problem})`);
    const more = files.length > MAX_FILES || problems.length > MAX_PROBLEMS;
    return html`
      <${FileList} task=${task.id} files=${files.slice(0, MAX_FILES)} more=${more} query=${query} parameter="left" />
      <${Notes} notes=${notes} />
    `;
  };
  return loaded(answer, show);
}

/** The host has to walk the directory of a running task, so that waits until somebody asks. */
export function LiveFiles({ task, query }) {
  const [listings, setListings] = useState(0);
  return html`
    <${Card} title="Files so far" command=${ctl("result", task.id, "--all", "--output", "results")}>
      ${listings > 0 && html`<${HostBrowser} key=${listings} task=${task} list=${listLiveFiles} query=${query} />`}
      <div class="row">
        <button onClick=${() => setListings(listings + 1)}>${listings ? "List them again" : "List the files"}</button>
        <small>The task may still change them.</small>
      </div>
    <//>
  `;
}

/** Caches and empty directories are not among the names. */
const hasLeftFiles = (task) => task.left_files?.names?.length > 0;

const LeftCard = ({ id, task, query, children }) => html`
  <${Card} title="Files left on ${task.host}" command=${ctl("result", id, "--all", "--output", "results")}>
    ${children}
    <${HostBrowser} key="${task.id}.${task.attempt}" task=${task} list=${listLeftFiles} query=${query} />
  <//>
`;

/** The files of a task that are not among its results. For a task that has failed, these may be all it has. */
export const TaskLeftFiles = ({ task, query }) =>
  hasLeftFiles(task) && html`<${LeftCard} id=${task.id} task=${task} query=${query} />`;

/** The same for the first tasks of a job that did not succeed. */
export function JobLeftFiles({ job, query }) {
  const state = failedTasks(job.tasks) ? FAILED.join() : job.tasks.cancelled && statesOf("withdrawn").join();
  const { data } = useView(state && `/v1/jobs/${job.id}/tasks`, { state, limit: MAX_TASKS });
  const tasks = data?.tasks.filter(hasLeftFiles) ?? [];
  const task = tasks.find(({ id }) => id === query.left_by) ?? tasks[0];
  if (!task) return null;
  return html`
    <${LeftCard} id=${job.id} task=${task} query=${query}>
      <div class="row apart">
        <${Choice} name="left_by" label="Left by" options=${tasks.map((one) => taskOption(one.id, one.files_name))} value=${task.id} resets=${[]} />
        ${data.more && html`<small>The files of further tasks are on their own pages.</small>`}
      </div>
    <//>
  `;
}

const FilesCard = ({ id, children }) => html`
  <${Card} title="Result files" command=${ctl("result", id, "--output", "results")}>${children}<//>
`;

export function TaskFiles({ task, query }) {
  if (!task.outputs) return null;
  return html`
    <${FilesCard} id=${task.id}>
      <${StoredFiles} key=${task.attempt} task=${task.id} packedBytes=${task.outputs.size_bytes ?? 0} query=${query} />
    <//>
  `;
}

/** The chosen file stays when another task is chosen, so that their results can be compared. */
export function JobFiles({ job, query }) {
  const { data } = useView(`/v1/jobs/${job.id}/files`, { after: query.files, limit: MAX_TASKS });
  if (!data || !(data.tasks.length || query.files)) return null;
  const options = data.tasks.map((one) => taskOption(one.task, one.files_name));
  const { task, size_bytes } = data.tasks.find((one) => one.task === query.of) ?? data.tasks[0] ?? {};
  return html`
    <${FilesCard} id=${job.id}>
      <div class="row apart">
        <${Choice} name="of" label="Task" options=${options} value=${task} resets=${["file_from"]} />
        <${Onward} name="files" next=${data.more ? data.tasks.at(-1)?.index : null} />
      </div>
      ${task && html`<${StoredFiles} key=${task} task=${task} packedBytes=${size_bytes} query=${query} />`}
    <//>
  `;
}
