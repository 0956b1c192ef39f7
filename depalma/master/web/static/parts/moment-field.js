// A date and time in the chosen zone, which the address holds as seconds since the epoch.

import { dateTime, parseDateTime } from "../core/format.js";
import { html, useLayoutEffect, useRef } from "../core/html.js";
import { address, setQuery } from "../core/router.js";

/**
 * With `day`, only a date is chosen, and stands for this time on that day. `present` is shown while the address has
 * no time; emptying the field then puts 0 there.
 */
export function MomentField({ label, name, resets, day, present }) {
  const input = useRef();
  const at = Number(address.value.query[name] ?? present);
  const text = at ? dateTime(at).replace(" ", "T").slice(0, day && 10) : "";
  // Not while it is typed in: a half-written date has no value, and would be wiped.
  useLayoutEffect(() => {
    if (document.activeElement !== input.current) input.current.value = text;
  }, [text]);
  const change = ({ target }) => {
    const chosen = parseDateTime(day ? `${target.value}T${day}` : target.value);
    setQuery({ ...resets, [name]: chosen > 0 ? chosen : present ? 0 : null });
  };
  return html`
    <label class="row moment">
      <span>${label}</span>
      <input ref=${input} type=${day ? "date" : "datetime-local"} step="1" onInput=${change} />
    </label>
  `;
}
