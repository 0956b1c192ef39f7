// Shows the sign-in or the views.

import { refusedLink } from "./begin.js";
import { html } from "./core/html.js";
import { session } from "./core/live.js";
import { useStore } from "./core/store.js";
import { Shell } from "./shell.js";
import { render } from "./vendor/preact.js";
import { RefusedLink, SignIn } from "./views/sign-in.js";

function Root() {
  const current = useStore(session);
  const refusal = useStore(refusedLink);
  if (!current) return null;
  if (!current.token) return html`<${SignIn} reason=${refusal || current.reason} />`;
  return refusal ? html`<${RefusedLink} reason=${refusal} goOn=${() => refusedLink.set("")} />` : html`<${Shell} />`;
}

const page = document.getElementById("page");
page.replaceChildren();
render(html`<${Root} />`, page);
