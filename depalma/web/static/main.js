// Starts the page: signs in with the code in the address, if there is one, and shows the sign-in or the views.

import { html } from "./core/html.js";
import { connect, session, setToken } from "./core/live.js";
import { address } from "./core/router.js";
import { Store, useStore } from "./core/store.js";
import { load, routeOf } from "./routes.js";
import { Shell } from "./shell.js";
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
tokenFromLink().then(connect);
load(routeOf(address.value.path));
// A link that is pasted into a tab that shows the page already does not load it again.
addEventListener("hashchange", () => tokenFromLink().then((token) => token && setToken(token)));
const page = document.getElementById("page");
page.replaceChildren();
render(html`<${Root} />`, page);
