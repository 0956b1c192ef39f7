// The button that downloads the code of a job.

import { bytesOf } from "../core/api.js";
import { html } from "../core/html.js";
import { Download } from "./download.js";

function CodeButton({ id }) {
  const name = `code-${id}.tar.gz`;
  const read = async (onBytes) => [await bytesOf(`/v1/jobs/${id}/code`, onBytes)];
  return html`<${Download} aria-label="Download ${name}" of="code" name=${name} read=${read}>${name}<//>`;
}

/** Returns nothing if the job has no code, or if this user may not read the job. */
export function codeFact({ id, asked, archived, removed, command_line: commandLine }) {
  const hasCode = asked.project?.source || (asked.has_script && commandLine);
  return hasCode && !archived && !removed ? html`<${CodeButton} id=${id} />` : null;
}
