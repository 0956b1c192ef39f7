// What every view is made of.

import { capital, dateTime, NOTHING, time } from "../core/format.js";
import { html, useEffect, useState } from "../core/html.js";
import { zone } from "../core/preferences.js";
import { href, path } from "../core/router.js";
import { visible } from "../core/text.js";
import { Icon } from "./icon.js";

function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // A page that came over plain HTTP from another machine has only the old way.
  const fill = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", fill, { once: true });
  return document.execCommand("copy") ? Promise.resolve() : Promise.reject(new Error("refused"));
}

export function CopyButton({ text, label, children }) {
  const [outcome, setOutcome] = useState("");
  useEffect(() => setOutcome(""), [text]);
  const click = () => copy(text).then(() => setOutcome("Copied"), () => setOutcome("Not copied"));
  return html`
    <button type="button" aria-label=${label} title=${label} onClick=${click} onBlur=${() => setOutcome("")}>
      <${Icon} name="copy" />
      <span aria-live="polite">${outcome || children}</span>
    </button>
  `;
}

/** The same on the command line. */
export const Command = ({ text }) => html`
  <div class="command">
    <code>${text}</code>
    <${CopyButton} text=${text} label="Copy the command" />
  </div>
`;

/** A view's frame. `above` are the `[text, path]` of the views that lead to it. */
export function Page({ title, badge, about, above = [], command, actions, children }) {
  useEffect(() => {
    document.title = `${visible(title.slice(0, 80))} · Depalma`;
  }, [title]);
  const crumbs = above.map(([text, to]) => html`<a href=${href(to)}>${text}</a>`);
  return html`
    <header class="page-head">
      <div class="heading">
        ${crumbs.length > 0 && html`<nav class="crumbs" aria-label="Above this page">${crumbs}</nav>`}
        <div class="row">
          <h1>${title}</h1>
          ${badge}
        </div>
        ${about && html`<p class="muted">${about}</p>`}
      </div>
      <div class="row">
        ${command && html`<${Command} text=${command} />`}${actions}
      </div>
    </header>
    ${children}
  `;
}

/** The command stands beside the title; below the content if that place is taken, or there is no title. */
export const Card = ({ title, tools, command, children }) => html`
  <section class="card">
    ${title &&
    html`
      <header>
        <h2>${title}</h2>
        ${tools || (command && html`<${Command} text=${command} />`)}
      </header>
    `}
    ${children}
    ${command && (tools || !title) && html`<footer><${Command} text=${command} /></footer>`}
  </section>
`;

export const Empty = ({ children }) => html`<div class="empty">${children}</div>`;

export const Notice = ({ tone = "warn", icon = "alert", role, children }) => html`
  <div class="notice ${tone}" role=${role}>
    <${Icon} name=${icon} />
    <div>${children}</div>
  </div>
`;

export const Problem = ({ error }) => error && html`<${Notice} tone="bad" role="alert">${capital(error.message)}<//>`;

/** The warnings of a job or a task. */
export const Warnings = ({ warnings = [] }) => warnings.map((text) => html`<${Notice}>${capital(text)}<//>`);

/** What the masters say is missing from an answer. */
export const Notes = ({ notes = [] }) => notes.map((note) => html`<p class="note">${capital(note)}</p>`);

/** Returns what `show` makes of an answer, or why there is none. */
export function loaded({ data, error }, show) {
  if (error)
    return html`<${Problem} error=${error} />`;
  return data ? show(data) : html`<div class="empty loading" aria-busy="true">Loading…</div>`;
}

/** Names and values; those without a value are left out. */
export const Facts = ({ facts }) => html`
  <dl class="facts">
    ${Object.entries(facts)
      .filter(([, value]) => value)
      .map(
        ([name, value]) => html`
          <div key=${name}>
            <dt>${name}</dt>
            <dd>${value}</dd>
          </div>
        `,
      )}
  </dl>
`;

export const Figure = ({ label, icon, tone = "idle", value, to, children }) => html`
  <${to ? "a" : "div"} class="card tile" href=${to}>
    <span class="state ${tone}">
      <${Icon} name=${icon} />
      ${label}
    </span>
    <strong>${value}</strong>
    <span class="muted">${children}</span>
  <//>
`;

export const when = (at) =>
  at ? html`<span class="time" title="${dateTime(at)} ${zone.value}">${time(at)}</span>` : NOTHING;
export const tags = (words) => words.length > 0 &&
  words.map((word) => html`<span class="tag">${word}</span>`);
export const hostLink = (name) => name ? html`<a href=${href(path`/hosts/${name}`)}>${name}</a>` : NOTHING;
export const taskLink = (id, query) => html`<a href=${href(`/tasks/${id}`, query)}>${id}</a>`;
export const jobLink = (id, name) => html`
  <a class="job" href=${href(`/jobs/${id}`)}>
    <span class="id">${id}</span> <bdi>${name}</bdi>
  </a>
`;
export const momentLink = (at) => html`
  <a class="time" href=${href("/time", { at: Math.ceil(at) })} title="Show the cluster at this moment">${time(at)}</a>
`;
