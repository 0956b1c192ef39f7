// Users, their roles and their tokens.

import { count, dateTime, time } from "../core/format.js";
import { html } from "../core/html.js";
import { now, useView } from "../core/live.js";
import { href, path } from "../core/router.js";
import { ctl, flags } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { Card, hostLink, loaded, Page } from "../parts/layout.js";
import { State } from "../parts/state.js";
import { PagedTable } from "../parts/table.js";

const ROLE = {
  name: "role",
  label: "Role",
  value: "user",
  options: ["viewer", "user", "admin"],
  hint: "A viewer looks, a user runs jobs, an admin may do everything.",
};
const VALID = { name: "valid", label: "Token valid for", value: "365d", required: true, time: true, hint: "Such as 30d or 1y." };
const ALL = "all";

const shownOnce = ({ name, token }) => ({ secret: token, message: `Give this token to ${name}.` });

const ADD = {
  title: "Add a user",
  verb: "Add",
  fields: [{ name: "name", label: "Name", required: true }, ROLE, VALID],
  command: ({ name, ...options }) => ctl("user", "add", name || "NAME", flags(options)),
  request: ({ valid, ...user }) => ({ path: "/v1/users", body: { ...user, valid_s: valid } }),
  outcome: shownOnce,
};

const setRole = ({ name, role }) => ({
  title: `Change the role of ${name}`,
  verb: "Change role",
  fields: [{ ...ROLE, value: role }],
  command: (values) => ctl("user", "set", name, flags(values)),
  request: (body) => ({ method: "PATCH", path: path`/v1/users/${name}`, body }),
  outcome: (user) => ({ message: `${name} has the role ${user.role}.` }),
});

const newToken = ({ name }) => ({
  title: `Make a new token for ${name}`,
  verb: "New token",
  fields: [VALID],
  command: (values) => ctl("user", "token", name, flags(values)),
  request: ({ valid }) => ({ path: path`/v1/users/${name}/tokens`, body: { valid_s: valid } }),
  outcome: shownOnce,
});

const revoke = ({ name, tokens }) => ({
  title: `Revoke tokens of ${name}`,
  verb: "Revoke",
  danger: true,
  fields: [{ name: "id", label: "Token", value: ALL, options: [ALL, ...tokens.map(({ id }) => id)] }],
  command: ({ id }) => ctl("user", "revoke", name, id === ALL ? [] : id),
  request: ({ id }) => ({ method: "DELETE", path: path`/v1/users/${name}/tokens`, query: id === ALL ? {} : { id } }),
  outcome: ({ revoked }) => ({ message: `${name} has lost ${count(revoked.length, "token")}.` }),
});

const remove = ({ name }) => ({
  title: `Remove ${name}`,
  verb: "Remove",
  danger: true,
  command: () => ctl("user", "remove", name),
  request: () => ({ method: "DELETE", path: path`/v1/users/${name}` }),
  outcome: ({ jobs, schedules }) => ({
    message: `${name} is removed with ${count(schedules.length, "schedule")}; ${count(jobs.length, "job")} will go on.`,
  }),
});

const ACTIONS = { set: setRole, token: newToken, revoke, remove };

const until = (end) => html`<span class="time">until ${dateTime(end).slice(0, 10)}</span>`;

const token = ({ id, expires_at: end, used_at: used }) => html`
  <div class="token">
    <code>${id}</code>${" "}
    ${end < now() ? html`<${State} state="timed_out">Expired<//>` : until(end)}
    <p class="note">${used ? `last used ${time(used)}` : "never used"}</p>
  </div>
`;

export default function Users({ me }) {
  const columns = [
    {
      title: "Name",
      class: "long-name",
      cell: ({ name }) => html`
        <a href=${me.admin ? href("/audit", { person: name }) : href("/jobs", { user: name })}><b>${name}</b></a>
      `,
    },
    {
      title: "Role",
      cell: ({ role, submits_for: others }) => role + (others.length ? `, for ${others.join(", ")}` : ""),
    },
    {
      title: "Workstations",
      class: "minor",
      cell: ({ hosts }) => html`<div class="names">${hosts.map(hostLink)}</div>`,
    },
    { title: "Tokens", cell: ({ tokens }) => (tokens.length ? tokens.map(token) : "None") },
    {
      title: "Actions",
      cell: (user) => html`
        <div class="row">
          ${user.actions.map((name) => html`<${ActionButton} key=${name} action=${ACTIONS[name](user)} />`)}
        </div>
      `,
    },
  ];
  const empty = "Everybody uses the shared token, and is an administrator. Add users to give them names and roles.";
  const show = ({ users }) => html`
    <${PagedTable} label="Users" stacked columns=${columns} rows=${users} rowKey="name" empty=${empty} />
  `;
  return html`
    <${Page}
      title=${me.admin ? "Users" : "My tokens"}
      command="depalmactl user ls"
      actions=${me.admin && html`<${ActionButton} primary action=${ADD}>Add a user<//>`}
    >
      <${Card}>${loaded(useView("/v1/users"), show)}<//>
    <//>
  `;
}
