// Between the tabs and the socket: watches each view once, however many tabs show it, and shares the sign-in.
//
// From a tab: {stored: token} once, {token, reason} to sign in or out, {paths} that it shows, {taken} after each list.
// To a tab: lists of {session}, {status}, {path, data} and {path, problem}. One list is under way at a time, and the
// next has only the latest of each: nothing piles up for a tab that is slow or frozen.

import { Connection } from "./connection.js";
import { patched } from "./patch.js";

// A tab that crashes says nothing. One that lives repeats its paths, in the background about once a minute.
const TAB_SILENT_MS = 150_000;

const tabs = new Map(); // port → {paths, timer, unsent, busy}
const views = new Map(); // path → its last message to tabs, or null
let session = { token: "" };
let status = { live: false };

function flush(port) {
  const tab = tabs.get(port);
  if (!tab?.unsent.size || tab.busy) return;
  port.postMessage([...tab.unsent.values()]);
  tab.unsent.clear();
  tab.busy = true;
}

function send(port, message) {
  const { unsent } = tabs.get(port);
  if (!unsent.size) queueMicrotask(() => flush(port)); // what came in one frame is drawn in one go
  unsent.set(message.path ?? Object.keys(message)[0], message);
}

function broadcast(message) {
  for (const [port, tab] of tabs) if (!message.path || tab.paths.includes(message.path)) send(port, message);
}

function setStatus(changes) {
  status = { ...status, ...changes };
  broadcast({ status });
}

function setSession(token, reason = "") {
  session = { token, reason };
  for (const path of views.keys()) {
    views.set(path, null);
    for (const tab of tabs.values()) tab.unsent.delete(path);
  }
  broadcast({ session });
  if (token) connection.open();
  else connection.close();
}

function update({ type, path, value, patch, problem }) {
  const known = views.get(path)?.data;
  if (type === "patch" && !known) return; // of an earlier watch of the same path
  views.set(path, { path, problem, data: type === "patch" ? patched(known, patch) : value });
  broadcast(views.get(path));
}

const connection = new Connection({
  opened() {
    connection.send({ token: session.token });
    for (const path of views.keys()) connection.send({ watch: path });
  },
  received(message) {
    if (message.type === "status") {
      const liveAt = message.live ? message.at : status.liveAt;
      setStatus({ ...message, liveAt, origin: connection.origin, unreachable: false });
    } else if (message.problem?.status === 401) setSession("", message.problem.detail);
    else if (views.has(message.path)) update(message);
  },
  lost: (unreachable) => setStatus({ live: false, unreachable }),
});

function renewWatches() {
  const wanted = new Set([...tabs.values()].flatMap((tab) => tab.paths));
  for (const path of views.keys()) {
    if (wanted.has(path)) continue;
    views.delete(path);
    connection.send({ unwatch: path });
  }
  for (const path of wanted) {
    if (views.has(path)) continue;
    views.set(path, null);
    connection.send({ watch: path });
  }
}

function forget(port) {
  tabs.delete(port);
  renewWatches();
}

function show(port, paths) {
  const before = tabs.get(port);
  clearTimeout(before?.timer);
  tabs.set(port, { unsent: new Map(), ...before, paths, timer: setTimeout(() => forget(port), TAB_SILENT_MS) });
  if (!before) for (const message of [{ session }, { status }]) send(port, message);
  for (const path of paths) if (views.get(path) && !before?.paths.includes(path)) send(port, views.get(path));
  renewWatches();
}

export function attach(port) {
  port.onmessage = ({ data }) => {
    if ("token" in data) setSession(data.token, data.reason);
    else if (data.stored && !session.token) setSession(data.stored);
    if (data.paths) show(port, data.paths);
    if (data.taken && tabs.has(port)) {
      tabs.get(port).busy = false;
      flush(port);
    }
  };
}
