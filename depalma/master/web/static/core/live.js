// This tab's end of the socket (socket/hub.js): the sign-in, the state of the connection, and views that stay current.

import { noWorker, worker } from "../socket/start.js";
import { useLayoutEffect, useState } from "./html.js";
import { withQuery } from "./router.js";
import { Store } from "./store.js";

// Not a cookie: those are sent to every port of a machine, where anybody's task may listen.
const TOKEN_KEY = "depalma.token";
const DISOWNED_KEY = "depalma.signed-out";

/** `{token, reason}`; null until the hub has answered. */
export const session = new Store(null);
/** `{live, unreachable, leader, master, origin, at, liveAt}` */
export const status = new Store({ live: false });
/** The `live` of the status, for components that need not be drawn every second. */
export const live = new Store(false);
export const paused = new Store(false);

const watched = new Map(); // path → Store of {data, error}
let port = null;
let clockOffset = 0;

/** Returns the time by the masters' clock. */
export const now = () => Date.now() / 1000 + clockOffset;

export const errorOf = (problem) => Object.assign(new Error(problem.detail), problem);

function receive(message) {
  if (message.session && message.session.token !== session.value?.token) {
    sessionStorage.setItem(TOKEN_KEY, message.session.token);
    for (const view of watched.values()) view.set({}); // They show what somebody else may see.
    paused.set(false);
    session.set(message.session);
  }
  if (message.status) {
    if (message.status.live) clockOffset = message.status.at - Date.now() / 1000;
    document.documentElement.dataset.live = message.status.live;
    status.set(message.status);
    live.set(message.status.live);
  }
  const view = watched.get(message.path);
  if (!view || (message.problem?.status === 503 && view.value.data)) return;
  view.set({ data: message.data, error: message.problem && errorOf(message.problem) });
  if (paused.value) announce();
}

/** Tells the hub what is on the screen. A hidden or paused tab costs the masters nothing. */
function announce() {
  const resting = document.hidden || paused.value;
  const paths = [...watched].filter(([, view]) => !resting || !view.value.data).map(([path]) => path);
  port?.postMessage({ paths });
}

/** Returns the id of a token's sign-in. */
export const signInOf = (token) => token.split("_")[1];

/** Keeps tabs that are away from bringing back a token that the masters may still take. */
export const disown = (token) => localStorage.setItem(DISOWNED_KEY, signInOf(token));

function storedToken() {
  const token = sessionStorage.getItem(TOKEN_KEY);
  return token && signInOf(token) !== localStorage.getItem(DISOWNED_KEY) ? token : "";
}

/** Connects to the hub; `token` is that of a sign-in that has just happened. */
export function connect(token) {
  const use = (given) => {
    port = given;
    port.onmessage = ({ data: messages }) => {
      port.postMessage({ taken: true });
      messages.forEach(receive);
    };
    port.postMessage(token ? { token } : { stored: storedToken() });
    announce();
  };
  if (worker) use(worker.port);
  noWorker.then(async () => {
    const { port1, port2 } = new MessageChannel();
    (await import("../socket/hub.js")).attach(port1);
    use(port2);
  });
  paused.listeners.add(announce);
  addEventListener("visibilitychange", announce);
  addEventListener("pagehide", () => port?.postMessage({ paths: [] }));
  setInterval(announce, 20_000);
}

/** Signs all tabs in, or out if the token is empty. The form then shows the `reason`. */
export const setToken = (token, reason) => port.postMessage({ token, reason });

/** Calls `changed` with each `{data, error}` of a GET path, until the function that it returns is called. */
export function watch(path, changed) {
  if (!watched.has(path)) watched.set(path, new Store({}));
  const view = watched.get(path);
  view.listeners.add(changed);
  if (view.value.data || view.value.error) changed(view.value);
  announce();
  return () => {
    view.listeners.delete(changed);
    if (!view.listeners.size) watched.delete(path);
    announce();
  };
}

/**
 * Returns `{data, error, pending}` of a GET path, and draws the component again when it changes; nothing without
 * a path. While only the query is new, the last answer stays, marked `pending`, so that typing does not flicker.
 */
export function useView(route, query) {
  const path = route && withQuery(route, query);
  const [seen, setSeen] = useState({});
  useLayoutEffect(() => {
    if (path) return watch(path, (answer) => setSeen({ ...answer, route, path }));
  }, [path]);
  return route && seen.route === route ? { ...seen, pending: seen.path !== path } : {};
}
