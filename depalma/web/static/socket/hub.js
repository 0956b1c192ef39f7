// Between the tabs and the socket: watches each view once, however many tabs show it, and shares the sign-in.
//
// From a tab: {stored: token} once, {token} at sign-in and sign-out, {paths} that it shows.
// To a tab: {session}, {status}, {path, data} or {path, problem}.

import { Connection } from "./connection.js";
import { patched } from "./patch.js";

// A tab that crashes says nothing. One that lives repeats its paths, in the background about once a minute.
const TAB_SILENT_MS = 150_000;

const tabs = new Map(); // port → {paths, timer}
const views = new Map(); // path → its last message to tabs, or null
let session = { token: "" };
let status = { live: false };

function broadcast(message) {
  for (const [port, tab] of tabs) if (!message.path || tab.paths.includes(message.path)) port.postMessage(message);
}

function setStatus(changes) {
  status = { ...status, ...changes };
  broadcast({ status });
}

function setSession(token, reason = "") {
  session = { token, reason };
  for (const path of views.keys()) views.set(path, null);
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
  tabs.set(port, { paths, timer: setTimeout(() => forget(port), TAB_SILENT_MS) });
  if (!before) port.postMessage({ session, status });
  for (const path of paths) if (views.get(path) && !before?.paths.includes(path)) port.postMessage(views.get(path));
  renewWatches();
}

export function attach(port) {
  port.onmessage = ({ data }) => {
    if ("token" in data) setSession(data.token);
    else if (data.stored && !session.token) setSession(data.stored);
    if (data.paths) show(port, data.paths);
  };
}
