// Beginning and ending this browser's sign-in. It has one at a time, so that signing out leaves no other behind.

import { call } from "./api.js";
import { disown, session, setToken, signInOf } from "./live.js";

// A tab that was closed or has left the site takes its token along. The id is enough to end it, and opens nothing.
const LATEST_KEY = "depalma.sign-in";
const CONFIRM_MS = 3000;
const UNCONFIRMED =
  "This browser has forgotten its token, but the masters have not confirmed the end of the sign-in. " +
  "It ends with the next sign-in here, or after twelve hours.";

async function end(id, token) {
  try {
    await call("DELETE", `/v1/sign-ins/${id}`, undefined, token);
  } catch (error) {
    if (error.status !== 401 && error.code !== "unknown_token") throw error; // Both say that it has ended already.
  }
}

/** Returns the token for the code of a sign-in, and ends the sign-in that this one replaces. */
export async function redeem(code) {
  const { token } = await call("POST", "/v1/sign-ins/redeem", { code }, "");
  const former = localStorage.getItem(LATEST_KEY);
  localStorage.setItem(LATEST_KEY, signInOf(token));
  if (former) end(former, token); // Not awaited: the socket takes the new token before the old one is refused.
  return token;
}

/** Makes all tabs forget the token, also if the masters do not confirm the end of the sign-in soon. */
export async function signOut() {
  const { token } = session.value;
  const late = new Promise((resolve) => setTimeout(resolve, CONFIRM_MS, false));
  const hasEnded = await Promise.race([end(signInOf(token), token).then(() => true, () => false), late]);
  if (hasEnded) localStorage.removeItem(LATEST_KEY);
  else disown(token);
  setToken("", hasEnded ? "" : UNCONFIRMED);
}
