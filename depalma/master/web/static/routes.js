// Which view an address shows, and loading it.

import { Store } from "./core/store.js";

const route = (pattern, file, ahead = () => []) => ({ pattern, file, ahead, module: new Store({}) });

/**
 * A view is the default export of its file. It gets `me`, `query`, and as `id` what stands in the parentheses.
 * `ahead(id)` are paths that it will watch: the masters work on them while its file and the user's permissions arrive.
 */
const ROUTES = [
  route(/^\/$/, "overview", () => [
    "/v1/summary",
    "/v1/host-map",
    "/v1/history?last_s=900&bins=240",
    "/v1/history/marks?limit=5&without=master.snapshot",
  ]),
  route(/^\/jobs$/, "jobs"),
  route(/^\/jobs\/compare$/, "compare"),
  route(/^\/jobs\/(\d+|last)$/, "job", (id) => [`/v1/jobs/${id}`]),
  route(/^\/jobs\/(\d+|last)\/why$/, "why"),
  route(/^\/jobs\/(\d+|last)\/graph$/, "graph"),
  route(/^\/tasks\/(\d+\.\d+)$/, "task"),
  route(/^\/origin$/, "origin"),
  route(/^\/queue$/, "queue"),
  route(/^\/schedules$/, "schedules"),
  route(/^\/data$/, "data"),
  route(/^\/hosts$/, "hosts"),
  route(/^\/hosts\/([\w.-]+)$/, "host"),
  route(/^\/gpus$/, "gpus"),
  route(/^\/workstation$/, "workstation"),
  route(/^\/time$/, "rewind"),
  route(/^\/code$/, "code"),
  route(/^\/code\/(\d+)$/, "code-entry"),
  route(/^\/masters$/, "masters"),
  route(/^\/webhooks$/, "webhooks"),
  route(/^\/users$/, "users"),
  route(/^\/audit$/, "audit"),
];

export const routeOf = (path) => ROUTES.find(({ pattern }) => pattern.test(path));

/** Fills the `module` of a route, if there is one, with its view as `data`, or with an `error`. */
export async function load(route) {
  if (!route || route.module.value.data) return;
  try {
    route.module.set({ data: (await import(`./views/${route.file}.js`)).default });
  } catch (error) {
    route.module.set({ error });
  }
}

/** Loads the other views as soon as the first is shown: the master that serves them may be dead when one is needed. */
export async function loadTheRest() {
  const latest = performance.now() + 2000;
  do await new Promise((resolve) => setTimeout(resolve, 50));
  while (document.querySelector("[aria-busy]") && performance.now() < latest);
  await Promise.all(ROUTES.map(load));
  document.documentElement.dataset.complete = true;
}

/** Returns the everyday entries of the menu, and the others. An entry is `[text, path, icon]`. */
export function menuFor(me) {
  const everyday = [
    ["Overview", "/", "overview"],
    ["Jobs", "/jobs", "jobs"],
    ["Queue", "/queue", "queue"],
    ["Data sets", "/data", "data"],
    ["Hosts", "/hosts", "host"],
    ["GPUs", "/gpus", "gpu"],
  ];
  const others = [
    ["Schedules", "/schedules", "calendar"],
    ["Lend my computer", "/workstation", "home"],
    ["Cluster history", "/time", "rewind"],
    ["Installed code", "/code", "code"],
    ["Masters", "/masters", "masters"],
  ];
  const administration = [
    ["Users", "/users", "person"],
    ["Audit log", "/audit", "record"],
    ["Webhooks", "/webhooks", "send"],
  ];
  return [everyday, [...others, ...(me?.admin ? administration : [["My tokens", "/users", "person"]])]];
}
