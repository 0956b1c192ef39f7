// A date and time in the chosen zone, which the address holds as seconds since the epoch.

import { dateTime, parseDateTime } from "../core/format.js";
import { html, useLayoutEffect, useRef } from "../core/html.js";
import { address, setQuery } from "../core/router.js";

export function MomentField({ label, name, resets }) {
  const input = useRef();
  const at = Number(address.value.query[name]);
  const text = at ? dateTime(at).replace(" ", "T") : "";
  // Not while it is typed in: a half-written date has no value, and would be wiped.
  useLayoutEffect(() => {
    if (document.activeElement !== input.current) input.current.value = text;
  }, [text]);
  const change = ({ target }) => setQuery({ ...resets, [name]: Math.max(0, parseDateTime(target.value)) || null });
  return html`
    <label class="row moment">
      <span>${label}</span>
      <input ref=${input} type="datetime-local" step="1" onInput=${change} />
    </label>
  `;
}
