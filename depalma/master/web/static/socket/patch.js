// The differences that /v1/watch sends.

/** Changes the value in place and returns it. `[keys, value]` sets, `[keys]` deletes, `[keys, …3]` splices. */
export function patched(value, operations) {
  const root = { value };
  for (const [keys, ...change] of operations) {
    const steps = ["value", ...keys];
    const key = steps.pop();
    const parent = steps.reduce((inner, step) => inner[step], root);
    if (change.length === 0) delete parent[key];
    else if (change.length === 1) define(parent, key, change[0]);
    else {
      const [start, count, items] = change;
      define(parent, key, parent[key].slice(0, start).concat(items, parent[key].slice(start + count)));
    }
  }
  return root.value;
}

// Not an assignment: keys are names that users chose, and `__proto__` is one.
function define(parent, key, value) {
  Object.defineProperty(parent, key, { value, writable: true, enumerable: true, configurable: true });
}
