// Starts the shared worker. It imports nothing, so the worker gets ready while the rest of the web UI loads.

const WORKER = new URL("worker.js", import.meta.url).href;
const policy = globalThis.trustedTypes?.createPolicy("depalma", { createScriptURL: () => WORKER });

export const worker =
  globalThis.SharedWorker && new SharedWorker(policy?.createScriptURL("") ?? WORKER, { type: "module" });

/** Resolves if this tab has to do without the worker. */
export const noWorker = new Promise((resolve) => (worker ? (worker.onerror = resolve) : resolve()));
