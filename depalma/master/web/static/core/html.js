// Templates. Every string that becomes content passes `visible` here, so no view can forget it.

import htm from "../vendor/htm.js";
import { h } from "../vendor/preact.js";
import { visible } from "./text.js";

export { useEffect, useErrorBoundary, useId, useLayoutEffect, useMemo, useRef, useState } from "../vendor/hooks.js";

function content(child) {
  if (typeof child === "string") return visible(child);
  return Array.isArray(child) ? child.map(content) : child;
}

function element(type, props, ...children) {
  this[0] = 3; // htm would otherwise reuse a template without values, and its components would not be drawn again
  if (typeof type !== "string") return h(type, props, ...children);
  for (const name of ["title", "aria-label"]) if (props?.[name]) props[name] = visible(props[name]);
  return h(type, props, ...content(children));
}

export const html = htm.bind(element);
