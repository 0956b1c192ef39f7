// Tables, and the controls whose values stand in the address: sorting, pages, filters.

import { number } from "../core/format.js";
import { html, useEffect, useState } from "../core/html.js";
import { address, setQuery } from "../core/router.js";
import { Icon } from "./icon.js";
import { Empty } from "./layout.js";

export const PAGE_ROWS = 50;

function Heading({ column, sort }) {
  if (!column.sort || !sort)
    return html`<th scope="col" class=${column.class}>${column.title}</th>`;
  const order = { [column.sort]: "ascending", [`-${column.sort}`]: "descending" }[sort];
  const turn = () => setQuery({ sort: order === "ascending" ? `-${column.sort}` : column.sort, offset: null });
  return html`
    <th scope="col" class=${column.class} aria-sort=${order}>
      <button class="plain" onClick=${turn}>
        ${column.title}${order && html`<${Icon} name=${order === "ascending" ? "up" : "down"} />`}
      </button>
    </th>
  `;
}

/**
 * A column is `{title, cell(row), sort, class}`; one that is false is left out. Its classes: `figure` is aligned
 * right, `fill` takes the room that is left, `prose` wraps, `minor` is not shown on a phone. There the cells of a
 * `stacked` table flow into several lines, without headings but for `named` ones. `onPoint` is told the row that
 * has the pointer or the focus.
 */
export function Table({ label, columns, rows, rowKey, sort, stacked, onPoint, empty = "None." }) {
  if (!rows.length)
    return html`<${Empty}>${empty}<//>`;
  const shown = columns.filter(Boolean);
  const pointing = (row) => onPoint && (() => onPoint(row));
  const line = (row, index) => html`
    <tr key=${rowKey ? row[rowKey] : index} onPointerEnter=${pointing(row)} onfocusin=${pointing(row)}>
      ${shown.map((column) => html`<td class=${column.class} data-title=${column.title}>${column.cell(row)}</td>`)}
    </tr>
  `;
  return html`
    <div class=${stacked ? "table stacked" : "table"} role="group" aria-label=${label} tabindex="0">
      <table aria-label=${label}>
        <thead>
          <tr>
            ${shown.map((column) => html`<${Heading} column=${column} sort=${sort} />`)}
          </tr>
        </thead>
        <tbody onMouseLeave=${pointing(null)} onfocusout=${pointing(null)}>${rows.map(line)}</tbody>
      </table>
    </div>
  `;
}

export const offsetOf = (name = "offset") => Math.max(0, parseInt(address.value.query[name]) || 0);

export function Pager({ total, name = "offset", rows = PAGE_ROWS }) {
  const offset = offsetOf(name);
  if (!offset && total <= rows) return null;
  const last = Math.max(0, Math.ceil(total / rows) - 1) * rows;
  const button = (text, wanted) => {
    const target = Math.max(0, Math.min(last, wanted));
    const go = () => setQuery({ [name]: target || null });
    return html`<button aria-disabled=${target === offset} onClick=${go}>${text}</button>`;
  };
  return html`
    <div class="pager">
      <span>${number(Math.min(total, offset + 1))}–${number(Math.min(total, offset + rows))} of ${number(total)}</span>
      ${[button("First", 0), button("Previous", offset - rows), button("Next", offset + rows), button("Last", last)]}
    </div>
  `;
}

/** For lists without a total: the parameter `name` says where a page begins, `next` is null on the last one. */
export function Onward({ name, next }) {
  const first = !address.value.query[name];
  if (first && next == null) return null;
  return html`
    <div class="row end">
      <button aria-disabled=${first} onClick=${() => setQuery({ [name]: null })}>First</button>
      <button aria-disabled=${next == null} onClick=${() => next != null && setQuery({ [name]: next })}>Next</button>
    </div>
  `;
}

/** A table of rows that are all here, a page at a time. */
export function PagedTable({ rows, name = "offset", pageRows = PAGE_ROWS, ...table }) {
  return html`
    <${Table} ...${table} rows=${rows.slice(offsetOf(name), offsetOf(name) + pageRows)} />
    <${Pager} total=${rows.length} name=${name} rows=${pageRows} />
  `;
}

export const Filter = ({ name, label, wide }) => html`
  <input
    type="search"
    class=${wide ? "wide" : "narrow"}
    aria-label=${label}
    placeholder=${label}
    maxlength="200"
    value=${address.value.query[name] ?? ""}
    onInput=${(event) => setQuery({ [name]: event.target.value, offset: null })}
  />
`;

/** One of a few `[value, text]`; `resets` are the parameters that lose their meaning with another choice. */
export function Choice({ name, label, options, value, fallback = "", resets = ["offset"] }) {
  const chosen = value ?? address.value.query[name] ?? fallback;
  const choose = (value) => setQuery({ ...Object.fromEntries(resets.map((other) => [other, null])), [name]: value });
  const option = ([value, text]) => html`
    <button aria-pressed=${String(value) === chosen} onClick=${() => choose(value)}>${text}</button>
  `;
  return html`<div class="choice" role="group" aria-label=${label}>${options.map(option)}</div>`;
}

/** Returns the value as it was when it last stood still, so that not every key press asks the masters. */
export function useSettled(value, milliseconds = 120) {
  const [settled, settle] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => settle(value), milliseconds);
    return () => clearTimeout(timer);
  }, [JSON.stringify(value)]);
  return settled;
}
