// One entry of the code log: what changed, who has it, and the way back to it.

import { useFetched } from "../core/api.js";
import { count, size } from "../core/format.js";
import { html, useState } from "../core/html.js";
import { useView } from "../core/live.js";
import { href, navigate, setQuery } from "../core/router.js";
import { ctl, flags, quote } from "../core/text.js";
import { ActionButton } from "../parts/actions.js";
import { Card, Empty, Facts, hostLink, loaded, momentLink, Page } from "../parts/layout.js";
import { State } from "../parts/state.js";
import { PagedTable } from "../parts/table.js";

const LINE_TONES = { "+": "good", "-": "bad", "@": "busy" };
const OPEN_FILES = 5;

const rollBack = (index) => ({
  title: `Roll back to entry ${index}`,
  verb: "Roll back",
  command: () => ctl("code", "rollback", index),
  request: () => ({ path: "/v1/code/rollback", body: { index } }),
  outcome(added) {
    navigate(href(`/code/${added.index}`)); // That page shows which hosts have it.
    return { message: `Entry ${added.index} restores the code of entry ${index}.` };
  },
});

function FileChange({ file, first }) {
  const [open, setOpen] = useState(first);
  const path = [file.name, file.path !== file.name && file.path].filter(Boolean).join("/");
  const lines = () =>
    file.diff
      .replace(/^--- .*\n\+\+\+ .*\n/, "")
      .trimEnd()
      .split("\n")
      .map((line) => html`<div class=${LINE_TONES[line[0]]}>${line}</div>`);
  return html`
    <details open=${open} onToggle=${(event) => setOpen(event.target.open)}>
      <summary>
        <b><bdi>${path}</bdi></b> · ${file.change} · +${file.added} −${file.removed}
      </summary>
      ${file.note && html`<p class="note">${file.note}</p>`}
      ${open && file.diff &&
      html`
        <div class="output" role="group" aria-label="Changes of ${path}" tabindex="0">${lines()}</div>
      `}
    </details>
  `;
}

function Changes({ index, from }) {
  const show = ({ files, more }) => html`
    ${!files.length && html`<${Empty}>No file differs.<//>`}
    ${files.map(
      (file, place) => html`<${FileChange} key="${file.name} ${file.path}" file=${file} first=${place < OPEN_FILES} />`,
    )}
    ${more && html`<p class="note">More files differ than are shown.</p>`}
  `;
  const against = html`
    <label class="row">
      Compared with entry
      <input
        class="narrow"
        type="number"
        min="0"
        placeholder=${index - 1}
        value=${from ?? ""}
        onInput=${(event) => setQuery({ from: event.target.value })}
      />
    </label>
  `;
  return html`
    <${Card} title="Changes" tools=${against}>${loaded(useFetched(`/v1/code/${index}/diff`, { from }), show)}<//>
  `;
}

function Holders({ entry }) {
  const { compare } = new Intl.Collator("en", { numeric: true });
  const all = [
    Object.entries(entry.failed).map(([host, code]) => ({ host, state: "failed", words: `Exit code ${code}` })),
    Object.entries(entry.lagging).map(([host, reason]) => ({ host, state: "lagging", reason })),
    Object.entries(entry.absent).map(([host, state]) => ({ host, state, reason: "It gets the entry when it is back." })),
    entry.missing.map((host) => ({ host, state: "queued", words: "Not yet" })),
    entry.acknowledged.map((host) => ({ host, state: "succeeded", words: "Has it" })),
  ].flatMap((group) => group.sort((one, other) => compare(one.host, other.host)));
  const named = new Set();
  const rows = all.filter(({ host }) => !named.has(host) && named.add(host));
  const columns = [
    { title: "Host", cell: ({ host }) => hostLink(host) },
    {
      title: "State",
      class: "prose",
      cell: ({ state, words, reason }) => html`
        <${State} state=${state}>${words}<//>
        <p class="note clamp">${reason}</p>
      `,
    },
  ];
  return html`
    <${Card}
      title="Who has it"
      command=${ctl("code", "show", entry.index)}
      tools=${html`<span class="muted">${entry.acknowledged.length} of ${count(rows.length, "host")}</span>`}
    >
      <${PagedTable} label="Who has it" pageRows=${10} columns=${columns} rows=${rows} empty="There are no hosts." />
    <//>
  `;
}

function Failures({ entry }) {
  const view = useView(`/v1/code/${entry.index}/hosts`);
  const show = ({ hosts }) =>
    hosts
      .filter(({ host }) => host in entry.failed)
      .map(
        ({ host, exit_code, output }, place) => html`
          <details key=${host} open=${!place}>
            <summary><b>${host}</b> · exit code ${exit_code}</summary>
            <div class="output" role="group" aria-label="Output on ${host}" tabindex="0">
              ${(output || "It has printed nothing.").split("\n").map((line) => html`<div>${line}</div>`)}
            </div>
          </details>
        `,
      );
  return html`<${Card} title="Where it failed" command=${ctl("code", "hosts", entry.index)}>${loaded(view, show)}<//>`;
}

function Actions({ entry: { index, withdrawn_by, lagging } }) {
  const blocks = !withdrawn_by && Object.keys(lagging).length > 0;
  return html`
    ${blocks && html`<${ActionButton} action=${rollBack(index - 1)}>Withdraw<//>`}
    <${ActionButton} action=${rollBack(index)}>Roll back to this<//>
  `;
}

const factsOf = (entry) => ({
  Kind: entry.rollback_of || entry.kind === "empty" ? `Rollback to entry ${entry.rollback_of}` : entry.kind,
  "Withdrawn by": entry.withdrawn_by > 0 && html`<a href=${href(`/code/${entry.withdrawn_by}`)}>Entry ${entry.withdrawn_by}</a>`,
  Command: entry.argv.length > 0 && html`<code>${entry.argv.map(quote).join(" ")}</code>`,
  Added: momentLink(entry.added_at),
  By: entry.added_by,
  Size: entry.size && size(entry.size),
  Digest: entry.digest && html`<code>${entry.digest}</code>`,
});

export default function CodeEntry({ id, query, me }) {
  const view = useView(`/v1/code/${id}`);
  const show = (entry) => html`
    <div class="columns">
      ${me.submits
        ? html`<${Changes} index=${entry.index} from=${query.from} />`
        : html`<${Card} title="Changes"><${Empty}>A viewer may not read code.<//><//>`}
      <div class="stack">
        <${Card} title="Details"><${Facts} facts=${factsOf(entry)} /><//>
        ${Object.keys(entry.failed).length > 0 && html`<${Failures} entry=${entry} />`}
        <${Holders} entry=${entry} />
      </div>
    </div>
  `;
  return html`
    <${Page}
      title="Entry ${id}${view.data?.name ? ` · ${view.data.name}` : ""}"
      above=${[["Installed code", "/code"]]}
      command=${ctl("code", "diff", id, flags({ from: query.from }))}
      actions=${me.admin && view.data && html`<${Actions} entry=${view.data} />`}
    >
      ${loaded(view, show)}
    <//>
  `;
}
