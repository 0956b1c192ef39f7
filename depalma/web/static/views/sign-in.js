// Signing in. A pasted token is exchanged for one that ends after twelve hours, and only that is kept.

import { call, redeem } from "../core/api.js";
import { html, useState } from "../core/html.js";
import { setToken } from "../core/live.js";
import { href } from "../core/router.js";
import { Field } from "../parts/actions.js";
import { Command, Problem } from "../parts/layout.js";

async function signIn(token) {
  if (!/^[!-~]{1,1000}$/.test(token))
    throw new Error("That is not a token: a token is one word of plain letters, digits and signs.");
  const { code } = await call("POST", "/v1/sign-ins", undefined, token);
  setToken(await redeem(code));
}

export function SignIn({ reason }) {
  const [text, setText] = useState("");
  const [{ busy, error }, setProgress] = useState({});
  const submit = (event) => {
    event.preventDefault();
    setProgress({ busy: true });
    signIn(text.trim()).catch((error) => setProgress({ error }));
  };
  document.title = "Sign in · Depalma";
  return html`
    <main class="sign-in">
      <form class="card" onSubmit=${submit}>
        <img src=${href("/static/icon.svg")} width="40" height="40" alt="" />
        <h1>Sign in to Depalma</h1>
        <p class="muted">This command opens the page signed in:</p>
        <${Command} text="depalmactl ui" />
        <${Field} label="Or paste your token" type="password" required value=${text} onValue=${setText} />
        <${Problem} error=${error ?? (reason && { message: reason })} />
        <button class="primary" aria-disabled=${busy}>Sign in</button>
      </form>
    </main>
  `;
}
