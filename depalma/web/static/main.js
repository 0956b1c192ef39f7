// Starts the page: signs in with the code in the address, if there is one, and shows the sign-in or the views.

import { html } from "./core/html.js";
import { connect, session, setToken } from "./core/live.js";
import { Store, useStore } from "./core/store.js";
import { render } from "./vendor/preact.js";
import { redeem, SignIn } from "./views/sign-in.js";

const refusedLink = new Store("");

async function tokenFromLink() {
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (!code) return null;
  history.replaceState(null, "", location.pathname + location.search);
  return redeem(code).catch((error) => refusedLink.set(error.message));
}

function Root() {
  const current = useStore(session);
  const refusal = useStore(refusedLink);
  if (!current) return null;
  return current.token ? html`<${Shell} />` : html`<${SignIn} reason=${current.reason || refusal} />`;
}

session.listeners.add(({ token }) => token && refusedLink.set(""));
// The sign-in and the socket get ready while the views load.
const [, { Shell }] = await Promise.all([tokenFromLink().then(connect), import("./shell.js")]);
// A link that is pasted into a tab that shows the page already does not load it again.
addEventListener("hashchange", () => tokenFromLink().then((token) => token && setToken(token)));
render(html`<${Root} />`, document.getElementById("page"));
