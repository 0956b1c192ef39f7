// Signs in with the code in the address, if there is one, and asks for the first view while the rest of the web UI loads.

import { connect, session, setToken, watch } from "./core/live.js";
import { address } from "./core/router.js";
import { redeem } from "./core/sign-in.js";
import { Store } from "./core/store.js";
import { load, routeOf } from "./routes.js";

// By then the view watches what it needs itself.
const AHEAD_MS = 3000;

/** Why the link that opened the web UI did not sign in. */
export const refusedLink = new Store("");

async function tokenFromLink() {
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (!code) return null;
  history.replaceState(null, "", location.pathname + location.search);
  return redeem(code).catch((error) => refusedLink.set(error.message));
}

// The icon's link is relative, and would point elsewhere after a change of view.
document.querySelector("link[rel=icon]").href = new URL("icon.svg", import.meta.url);

// The first session is the one that the link has failed to replace.
let hasSession = false;
session.listeners.add(() => {
  if (hasSession) refusedLink.set("");
  hasSession = true;
});
tokenFromLink().then(connect);
// A link that is pasted into a tab that shows the web UI already does not load it again.
addEventListener("hashchange", () => tokenFromLink().then((token) => token && setToken(token)));

const { path } = address.value;
const route = routeOf(path);
load(route);
for (const ahead of ["/v1/whoami", ...(route?.ahead(route.pattern.exec(path)[1]) ?? [])])
  setTimeout(watch(ahead, () => {}), AHEAD_MS);
