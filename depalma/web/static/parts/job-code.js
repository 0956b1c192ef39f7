// The button that downloads the code of a job.

import { request, saveFile } from "../core/api.js";
import { html, useState } from "../core/html.js";
import { perform } from "./actions.js";
import { Icon } from "./icon.js";

function CodeButton({ id }) {
  const [isBusy, setBusy] = useState(false);
  const name = `code-${id}.tar.gz`;
  async function download() {
    setBusy(true);
    await perform(async () => saveFile(name, [(await request("GET", `/v1/jobs/${id}/code`)).content]));
    setBusy(false);
  }
  return html`
    <button aria-label="Download ${name}" disabled=${isBusy} onClick=${download}><${Icon} name="download" />${name}</button>
  `;
}

/** Returns nothing if the job has no code, or if this user may not read the job. */
export function codeFact({ id, asked, archived, removed, command_line: commandLine }) {
  const hasCode = asked.project?.source || (asked.has_script && commandLine);
  return hasCode && !archived && !removed ? html`<${CodeButton} id=${id} />` : null;
}
