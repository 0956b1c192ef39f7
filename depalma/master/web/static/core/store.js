// A value that several components show.

import { useLayoutEffect, useState } from "./html.js";

export class Store {
  listeners = new Set();

  constructor(value) {
    this.value = value;
  }

  set(value) {
    this.value = value;
    for (const listener of this.listeners) listener(value);
  }
}

/** Returns the store's value, and draws the component again when it changes. */
export function useStore(store) {
  const [, changed] = useState(store.value);
  useLayoutEffect(() => {
    store.listeners.add(changed);
    changed(store.value);
    return () => store.listeners.delete(changed);
  }, [store]);
  return store.value;
}
