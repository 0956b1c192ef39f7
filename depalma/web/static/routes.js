// Which view an address shows. All are loaded at the start, since the master that serves them may die.

import { Code } from "./views/code.js";
import { CodeEntry } from "./views/code-entry.js";
import { Host } from "./views/host.js";
import { Hosts } from "./views/hosts.js";
import { Job } from "./views/job.js";
import { Jobs } from "./views/jobs.js";
import { Masters } from "./views/masters.js";
import { Overview } from "./views/overview.js";
import { People } from "./views/people.js";
import { Queue } from "./views/queue.js";
import { Record } from "./views/record.js";
import { Rewind } from "./views/rewind.js";
import { Schedules } from "./views/schedules.js";
import { Task } from "./views/task.js";
import { Webhooks } from "./views/webhooks.js";
import { Why } from "./views/why.js";
import { Workstation } from "./views/workstation.js";

/** A view gets `me`, `query`, and as `id` what stands in the parentheses. */
export const ROUTES = [
  [/^\/$/, Overview],
  [/^\/jobs$/, Jobs],
  [/^\/jobs\/(\d+|last)$/, Job],
  [/^\/jobs\/(\d+|last)\/why$/, Why],
  [/^\/tasks\/(\d+\.\d+)$/, Task],
  [/^\/queue$/, Queue],
  [/^\/schedules$/, Schedules],
  [/^\/hosts$/, Hosts],
  [/^\/hosts\/([\w.-]+)$/, Host],
  [/^\/workstation$/, Workstation],
  [/^\/time$/, Rewind],
  [/^\/code$/, Code],
  [/^\/code\/(\d+)$/, CodeEntry],
  [/^\/masters$/, Masters],
  [/^\/webhooks$/, Webhooks],
  [/^\/people$/, People],
  [/^\/record$/, Record],
];

/** Returns the groups of the menu; an entry is `[text, path, icon]`. */
export function menuFor(me) {
  const work = [
    ["Overview", "/", "overview"],
    ["Jobs", "/jobs", "jobs"],
    ["Queue", "/queue", "queue"],
    ["Schedules", "/schedules", "calendar"],
    ["Code", "/code", "code"],
  ];
  const machines = [
    ["Hosts", "/hosts", "host"],
    ["My workstation", "/workstation", "home"],
    ["Masters", "/masters", "masters"],
    ["Rewind", "/time", "rewind"],
  ];
  const administration = [
    ["People", "/people", "person"],
    ["Record", "/record", "record"],
    ["Webhooks", "/webhooks", "send"],
  ];
  return me?.admin ? [work, machines, administration] : [work, machines];
}
