// A button that downloads a file. It shows how much has arrived, and takes no second click meanwhile.

import { saveFile } from "../core/api.js";
import { size } from "../core/format.js";
import { html } from "../core/html.js";
import { Store, useStore } from "../core/store.js";
import { perform } from "./actions.js";
import { Icon } from "./icon.js";

// The bytes so far, by what is fetched. They are kept here, since a download outlives its view.
const running = new Store({});

/** `of` tells apart files of one `name`. `read(onBytes)` returns the parts of the file. */
export function Download({ of, name, read, children, ...button }) {
  const key = `${of} ${name}`;
  const bytes = useStore(running)[key];
  const note = (value) => running.set({ ...running.value, [key]: value });
  async function download() {
    if (running.value[key] != null) return;
    note(0);
    await perform(async () => saveFile(name.split("/").at(-1), await read(note)));
    note(null);
  }
  return html`
    <button aria-disabled=${bytes != null} onClick=${download} ...${button}>
      <${Icon} name="download" />${bytes == null ? children : html`<span class="figure">${size(bytes)}…</span>`}
    </button>
  `;
}
