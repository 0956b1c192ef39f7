// Beginning and ending this browser's sign-in. It has one at a time, so that signing out leaves no other behind.

import { call } from "./api.js";
import { session, setToken } from "./live.js";

// A tab that was closed or has left the site takes its token along. The id is enough to end it, and opens nothing.
const LATEST_KEY = "depalma.sign-in";

const idOf = (token) => token.split("_")[1];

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
  localStorage.setItem(LATEST_KEY, idOf(token));
  if (former) end(former, token); // Not awaited: the socket takes the new token before the old one is refused.
  return token;
}

/** The tabs show the form only once the masters refuse the token. */
export async function signOut() {
  const { token } = session.value;
  await end(idOf(token), token);
  localStorage.removeItem(LATEST_KEY);
  setToken("");
}
