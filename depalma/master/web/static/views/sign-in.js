// Signing in. A pasted token is exchanged for one that ends after twelve hours, and only that is kept.

import { call } from "../core/api.js";
import { html, useLayoutEffect, useState } from "../core/html.js";
import { setToken, useView } from "../core/live.js";
import { href } from "../core/router.js";
import { redeem } from "../core/sign-in.js";
import { Field } from "../parts/actions.js";
import { Command, Problem } from "../parts/layout.js";

const WHY_NAME = "This is the shared token, so the audit log needs your name.";

/** Returns whether it has signed in. The shared token does so only with a name. */
async function signIn(token, login) {
  if (!/^[!-~]{1,1000}$/.test(token))
    throw new Error("That is not a token: a token is one word of plain letters, digits and signs.");
  if (!login && !(await call("GET", "/v1/whoami", undefined, token)).name) return false;
  const { code } = await call("POST", "/v1/sign-ins", { login }, token);
  setToken(await redeem(code));
  return true;
}

export function SignIn({ reason }) {
  const [text, setText] = useState("");
  const [login, setLogin] = useState(null); // null until it is asked for
  const [{ busy, error }, setProgress] = useState({});
  const submit = (event) => {
    event.preventDefault();
    if (busy) return;
    setProgress({ busy: true });
    const askName = () => {
      setLogin("");
      setProgress({});
    };
    signIn(text.trim(), login?.trim() ?? "").then((done) => done || askName(), (error) => setProgress({ error }));
  };
  useLayoutEffect(() => document.querySelector("[name=login]")?.focus(), [login == null]);
  document.title = "Sign in · Depalma";
  return html`
    <main class="sign-in">
      <form class="card" onSubmit=${submit}>
        <img src=${href("/static/icon.svg")} width="40" height="40" alt="" />
        <h1>Sign in to Depalma</h1>
        <p class="muted">This command opens the page signed in:</p>
        <${Command} text="depalmactl ui" />
        <${Field} label="Or paste your token" type="password" required value=${text} onValue=${setText} />
        ${login != null &&
        html`<${Field} name="login" label="Your name" hint=${WHY_NAME} required maxlength="200" value=${login} onValue=${setLogin} />`}
        <${Problem} error=${error ?? (reason && { message: reason })} />
        <button class="primary" aria-disabled=${busy}>Sign in</button>
      </form>
    </main>
  `;
}

/** Stands in for the views after a link has failed, so that nobody takes the former sign-in for theirs. */
export function RefusedLink({ reason, goOn }) {
  const me = useView("/v1/whoami").data;
  const name = me && (me.name || me.login || "the shared token");
  return html`
    <main class="sign-in">
      <div class="card">
        <h1>This link has not signed you in</h1>
        <${Problem} error=${{ message: reason }} />
        <p class="muted">This browser still has its former sign-in.</p>
        <button class="primary" onClick=${goOn}>Go on${name && ` as ${name}`}</button>
      </div>
    </main>
  `;
}
