// The action that frees what ended jobs have stored.

import { size } from "../core/format.js";
import { ctl } from "../core/text.js";
import { removal } from "./actions.js";
import { named } from "./job-actions.js";

export function removeJobs(jobs, done) {
  const ids = jobs.map(({ id }) => id);
  const owners = new Set(jobs.map(({ user }) => user || "the shared token"));
  return {
    ...removal(`the files of ${named(ids)}`, [...owners].join(", ")),
    verb: "Remove files",
    about: "A job without its files cannot run again. Its record and its logs stay.",
    command: () => ctl("rm", ids),
    request: () => ({ path: "/v1/jobs/remove", body: { jobs: ids } }),
    outcome({ removed, freed_bytes }) {
      done?.();
      if (!removed.length) return { message: "Nothing was removed: the files were gone already.", failed: true };
      const warnings = removed.length < ids.length ? ["Those of the others were gone already."] : [];
      return { message: `The files of ${named(removed)} were removed, which frees ${size(freed_bytes)}.`, warnings };
    },
  };
}

export const removeJob = (job) => removeJobs([job]);
