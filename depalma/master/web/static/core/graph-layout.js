// Places the jobs of a graph in columns, each job to the right of all that it waits for. Lengths are in pixels.

import { sum } from "./format.js";

export const NODE = { width: 198, height: 66 };
const GAP = { x: 44, y: 14 };

/**
 * Returns `{places, lines, width, height}`: the `{x, y}` of each id, and an SVG path for each `{source, target}`.
 * An edge that skips a column gets a slot of its own there, so that it never runs behind a job.
 */
export function layOut(ids, edges) {
  const columns = [];
  const slots = new Map();

  function addSlot(key, column, height, parents) {
    const slot = { column, height, parents, x: column * (NODE.width + GAP.x) };
    slots.set(key, slot);
    (columns[column] ??= []).push(slot);
    return slot;
  }

  function slotOfJob(id) {
    if (slots.has(id)) return slots.get(id);
    const sources = edges.filter((edge) => edge.target === id).map((edge) => edge.source);
    const column = Math.max(-1, ...sources.map((source) => slotOfJob(source).column)) + 1;
    return addSlot(id, column, NODE.height, sources.map((source) => passage(source, column - 1)));
  }

  /** Returns the slot through which the edges from a job leave a column. */
  function passage(id, column) {
    const key = slotOfJob(id).column === column ? id : `${id} ${column}`;
    return slots.get(key) ?? addSlot(key, column, 0, [passage(id, column - 1)]);
  }

  ids.forEach(slotOfJob);
  const middle = (slot) => slot.y + slot.height / 2;
  const wanted = ({ parents }) => sum(parents.map(middle)) / (parents.length || 1);
  let height = 0;
  for (const column of columns) {
    let y = 0;
    // Sorting by the height of the parents avoids most crossings.
    for (const slot of column.sort((one, other) => wanted(one) - wanted(other) || other.height - one.height)) {
      slot.y = y;
      y += slot.height + GAP.y;
    }
    height = Math.max(height, y - GAP.y);
  }

  function line({ source, target }) {
    const last = slots.get(target);
    let here = slots.get(source);
    let path = `M${here.x + NODE.width} ${middle(here)}`;
    while (here !== last) {
      const next = here.column + 1 === last.column ? last : passage(source, here.column + 1);
      const bend = next.x - GAP.x / 2;
      path += `H${here.x + NODE.width}C${bend} ${middle(here)} ${bend} ${middle(next)} ${next.x} ${middle(next)}`;
      here = next;
    }
    return `${path}m-5-4 5 4-5 4`;
  }

  return {
    places: Object.fromEntries(ids.map((id) => [id, { x: slots.get(id).x, y: slots.get(id).y }])),
    lines: edges.map(line),
    width: columns.length * (NODE.width + GAP.x) - GAP.x,
    height,
  };
}
