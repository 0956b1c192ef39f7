// The frame around the views: menu, state of the connection, settings, messages.

import { capital, time } from "./core/format.js";
import { html, useErrorBoundary, useLayoutEffect, useRef, useState } from "./core/html.js";
import { paused, status, useView } from "./core/live.js";
import { theme, zone } from "./core/preferences.js";
import { withPermissions } from "./core/permissions.js";
import { address, href } from "./core/router.js";
import { signOut } from "./core/sign-in.js";
import { useStore } from "./core/store.js";
import { ActionDialog, ask, Outcome } from "./parts/actions.js";
import { Icon } from "./parts/icon.js";
import { CONTROL, Keyboard, overlay } from "./parts/keyboard.js";
import { Card, Empty, loaded, Notice, Page } from "./parts/layout.js";
import { State } from "./parts/state.js";
import { submitJob } from "./parts/submit.js";
import { load, loadTheRest, menuFor, routeOf } from "./routes.js";

function LinkState() {
  const { live, liveAt, leader } = useStore(status);
  const resting = useStore(paused);
  const alerts = useView("/v1/alerts").data?.alerts;
  let [state, words] = ["up", `Live · ${leader} leads`];
  if (!live) [state, words] = liveAt ? ["lost", "Not live"] : ["queued", "Connecting"];
  else if (resting) [state, words] = ["held", "Paused"];
  else if (alerts?.some(({ critical }) => critical)) [state, words] = ["suspect", "Live · degraded"];
  return html`
    <div class="link-state">
      <${State} state=${state}>${words}<//>
      <button
        class="plain"
        title="Pause updates"
        aria-label="Pause updates"
        aria-pressed=${resting}
        onClick=${() => paused.set(!resting)}
      >
        <${Icon} name=${resting ? "play" : "pause"} />
      </button>
    </div>
  `;
}

function Trouble() {
  const { live, liveAt, at, unreachable } = useStore(status);
  if (live || !(at || unreachable)) return null;
  return html`
    <${Notice}>
      <b>${unreachable ? "No master answers." : "Waiting for a leader."}</b>
      ${liveAt && ` What you see is as of ${time(liveAt)}.`}${" The page reconnects by itself."}
      ${!at && " A reverse proxy must pass on WebSockets and the header Host."}
    <//>
  `;
}

const ALERT_LINKS = {
  masters: ["Show the masters", "/masters"],
  backups: ["Show the backups", "/masters"],
  hosts: ["Show the hosts", "/hosts?state=suspect,lost,lagging,kicked,down"],
  copies: ["Show the data", "/masters"],
  room: ["Show what fills it", "/data"],
  schedules: ["Show why", "/schedules"],
};

function Alerts() {
  const line = ({ about, critical, text }) => {
    const [words, to] = ALERT_LINKS[about] ?? [];
    return html`
      <p key=${about} class=${critical ? "bad" : "warn"}>
        <${Icon} name="alert" />
        <span>${text} ${to && html`<a href=${href(to)}>${words}</a>`}</span>
      </p>
    `;
  };
  return html`<div class="alerts" role="status">${useView("/v1/alerts").data?.alerts.map(line)}</div>`;
}

const Launchers = ({ me }) => html`
  <div class="launchers">
    ${me.submits &&
    html`<button class="primary" onClick=${() => ask(submitJob(me))}><${Icon} name="plus" />Submit a job</button>`}
    <button onClick=${() => overlay.set("palette")}><${Icon} name="search" />Search<kbd>${CONTROL} K</kbd></button>
  </div>
`;

const Setting = ({ label, store }) => html`
  <label>
    ${label}
    <select value=${useStore(store)} onChange=${(event) => store.set(event.target.value)}>
      ${store.choices.map((choice) => html`<option value=${choice}>${capital(choice)}</option>`)}
    </select>
  </label>
`;

function SignOut() {
  const [busy, setBusy] = useState(false);
  function click() {
    if (!busy) signOut();
    setBusy(true);
  }
  return html`<button aria-disabled=${busy} onClick=${click}>${busy ? "Signing out…" : "Sign out"}</button>`;
}

function Side({ me, path, skip }) {
  const [open, setOpen] = useState(false);
  const section = `/${path.split("/")[1].replace("tasks", "jobs")}`;
  const [everyday, others] = menuFor(me);
  const entry = ([text, to, icon]) => html`
    <li>
      <a href=${href(to)} aria-current=${to === section ? "page" : null}>
        <${Icon} name=${icon} />
        ${text}
      </a>
    </li>
  `;
  return html`
    <header class="side">
      <div>
        <button class="skip" onClick=${skip}>Skip to the content</button>
        <div class="brand">
          <img src=${href("/static/icon.svg")} width="28" height="28" alt="" />
          <b>Depalma</b>
        </div>
        <${LinkState} />
        <button class="menu-button" aria-label="Menu" aria-expanded=${open} onClick=${() => setOpen(!open)}>
          <${Icon} name="menu" />
        </button>
        <div class="menu">
          <nav aria-label="Views" onClick=${({ target }) => target.closest("a, button") && setOpen(false)}>
            ${me && html`<${Launchers} me=${me} />`}
            <ul>${everyday.map(entry)}</ul>
            <details open=${others.some(([, to]) => to === section)}>
              <summary>More</summary>
              <ul>${others.map(entry)}</ul>
            </details>
          </nav>
          <div class="settings">
            <button class="plain" onClick=${() => overlay.set("help")}>Shortcuts<kbd>?</kbd></button>
            <${Setting} label="Times in" store=${zone} />
            <${Setting} label="Theme" store=${theme} />
            <div>
              ${me &&
              html`
                <span>
                  <b>${me.name || me.login || "Shared token"}</b>
                  <br />
                  ${me.login ? "shared token" : me.role}
                </span>
              `}
              <${SignOut} />
            </div>
          </div>
        </div>
      </div>
    </header>
  `;
}

const DeadEnd = ({ title, children }) => html`
  <${Page} title=${title}>
    <${Card}>
      <${Empty}>
        ${children}
        <a href=${href("/")}>To the overview</a>
      <//>
    <//>
  <//>
`;

function NotLoaded({ path, query }) {
  const { origin = location.origin } = useStore(status);
  return html`
    <${DeadEnd} title="This view did not arrive">
      The master that served this page has not sent it.
      <a href=${origin + href(path, query)}>Load the page again from ${origin}</a>
    <//>
  `;
}

function Ahead({ path }) {
  useView(path);
  return null;
}

function View({ route, path, query, whoami }) {
  const module = useStore(route.module);
  const [error] = useErrorBoundary((caught) => reportError(caught));
  useLayoutEffect(() => void load(route), []);
  if (module.error) return html`<${NotLoaded} path=${path} query=${query} />`;
  if (error)
    return html`
      <${DeadEnd} title="This view has a defect">If the masters were upgraded, reload the page. ${String(error)}<//>
    `;
  const id = route.pattern.exec(path)[1];
  const show = (me) =>
    loaded(module, (view) => html`<${view} key=${me.name} id=${id} query=${query} me=${withPermissions(me)} />`);
  return [route.ahead(id).map((watched) => html`<${Ahead} path=${watched} />`), loaded(whoami, show)];
}

export function Shell() {
  const { path, query } = useStore(address);
  const whoami = useView("/v1/whoami");
  const me = whoami.data && withPermissions(whoami.data);
  const main = useRef();
  const shown = useRef(path);
  const route = routeOf(path);
  useStore(zone);
  useLayoutEffect(() => void loadTheRest(), []);
  useLayoutEffect(() => {
    // Keyboards and screen readers begin at the new view, as after a real page load.
    if (shown.current !== path) main.current.focus({ preventScroll: true });
    shown.current = path;
  }, [path]);
  return html`
    <div class="shell">
      <${Side} me=${me} path=${path} skip=${() => main.current.focus()} />
      <main ref=${main} tabindex="-1">
        <${Alerts} />
        ${route
          ? html`<${View} key=${path} route=${route} path=${path} query=${query} whoami=${whoami} />`
          : html`<${DeadEnd} title="No such page">Nothing is at this address.<//>`}
        <p class="note zone">Times are in ${zone.value}.</p>
      </main>
    </div>
    <div class="messages" role="status">
      <${Outcome} />
      <${Trouble} />
    </div>
    <${ActionDialog} />
    ${me && html`<${Keyboard} me=${me} />`}
  `;
}
