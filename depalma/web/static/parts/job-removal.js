// The action that frees what an ended job has stored. Its dialog first says how much that is.

import { post } from "../core/api.js";
import { size } from "../core/format.js";
import { html, useEffect, useState } from "../core/html.js";
import { ctl } from "../core/text.js";
import { removal } from "./actions.js";
import { Problem } from "./layout.js";

const PATH = "/v1/jobs/remove";

function Forecast({ id }) {
  const [{ planned, error }, setAnswer] = useState({});
  useEffect(() => {
    post(PATH, { jobs: [id], dry_run: true }).then(
      (planned) => setAnswer({ planned }),
      (error) => setAnswer({ error }),
    );
  }, [id]);
  if (error) return html`<${Problem} error=${error} />`;
  if (!planned) return html`<p>Measuring…</p>`;
  const shared = planned.shared_bytes ? ` ${size(planned.shared_bytes)} stay for other jobs or data sets.` : "";
  const kept = planned.kept?.length ? " This job is kept, or a kept job has read it." : "";
  return html`<p>This frees ${size(planned.freed_bytes)}.${shared}${kept}</p>`;
}

export const removeJob = ({ id, user }) => ({
  ...removal(`the files of job ${id}`, user),
  verb: "Remove files",
  about: "Its inputs, files, results and checkpoints are deleted, so it cannot run again. Its record and its logs stay.",
  lead: () => html`<${Forecast} id=${id} />`,
  command: () => ctl("rm", [id]),
  async run() {
    const { freed_bytes } = await post(PATH, { jobs: [id] });
    return { message: `The files of job ${id} were removed, which frees ${size(freed_bytes)}.` };
  },
});
