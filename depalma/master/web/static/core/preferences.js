// What a user chose for this browser: theme, time zone and shortcuts.

import { Store } from "./store.js";

// The first DateTimeFormat takes tens of milliseconds.
export const LOCAL_ZONE = globalThis.Temporal?.Now.timeZoneId() ?? Intl.DateTimeFormat().resolvedOptions().timeZone;

function preference(name, choices) {
  const key = `depalma.${name}`;
  const saved = () => choices.find((choice) => choice === localStorage.getItem(key)) ?? choices[0];
  const store = new Store(saved());
  store.listeners.add((value) => localStorage.setItem(key, value));
  addEventListener("storage", (event) => event.key === key && store.set(saved()));
  return Object.assign(store, { choices });
}

export const theme = preference("theme", ["system", "light", "dark"]);
export const zone = preference("zone", [...new Set([LOCAL_ZONE, "UTC"])]);
// Keys without Ctrl get in the way of speech input and of some screen readers.
export const shortcuts = preference("shortcuts", ["on", "off"]);

const applyTheme = () => (document.documentElement.dataset.theme = theme.value);
theme.listeners.add(applyTheme);
applyTheme();
