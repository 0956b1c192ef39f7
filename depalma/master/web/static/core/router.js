// The address holds all that says what is shown: view, filters, page and moment.

import { Store } from "./store.js";

/** The path below which a reverse proxy serves the cluster; empty at a master itself. */
export const PREFIX = new URL("../../..", import.meta.url).pathname.slice(0, -1);
const BASE = `${PREFIX}/ui`;
// Browsers refuse more than about three changes of the address a second, which typing and dragging exceed.
const REPLACE_AFTER_MS = 350;

const read = () => ({
  path: location.pathname.slice(BASE.length).replace(/\/$/, "") || "/",
  query: Object.fromEntries(new URLSearchParams(location.search)),
});

export const address = new Store(read());
let timer = null;

const filled = (query) => Object.entries(query).filter(([, value]) => value != null && value !== "");

/** Returns the path with those parameters that have a value. */
export function withQuery(path, query = {}) {
  const text = new URLSearchParams(filled(query)).toString().replaceAll("%2C", ",");
  return text ? `${path}?${text}` : path;
}

/** A template tag: each value becomes one segment of a path. */
export const path = (parts, ...values) => String.raw(parts, ...values.map(encodeURIComponent));

export const href = (view, query) => BASE + withQuery(view, query);

function writeAddress() {
  clearTimeout(timer);
  timer = null;
  history.replaceState(null, "", href(address.value.path, address.value.query));
}

/** Changes parameters of the present view; an empty one is removed. */
export function setQuery(changes) {
  const entries = filled({ ...address.value.query, ...changes }).map(([name, value]) => [name, String(value)]);
  address.set({ ...address.value, query: Object.fromEntries(entries) });
  if (timer) return;
  writeAddress();
  timer = setTimeout(writeAddress, REPLACE_AFTER_MS);
}

export function navigate(url) {
  if (timer) writeAddress();
  history.pushState(null, "", url);
  if (read().path !== address.value.path) scrollTo(0, 0);
  address.set(read());
}

addEventListener("popstate", () => address.set(read()));
addEventListener("click", (event) => {
  const url = event.target.closest?.("a[href]")?.getAttribute("href");
  if (!url?.startsWith(BASE) || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  navigate(url);
});
