// The login of a secured cluster.

import { refusalText } from "./actions.js";
import { ask, request } from "./api.js";
import { h } from "./dom.js";

/** The key alone, or within a whole credentials file. */
export const KEY = /doldam-key-1\.[\w-]+/;
const FILE_BYTES_MAX = 65536;

export function showLogin(main) {
  const problem = h("p", { role: "alert", class: "problem" });
  const input = h("input", { id: "access-key", type: "password", autocomplete: "current-password", required: true });
  const logIn = async (text) => {
    const key = KEY.exec(text)?.[0];
    if (!key) {
      problem.textContent = "Invalid access key: expected text that starts with doldam-key-1.";
      return;
    }
    try {
      await ask("api/login", "POST", { headers: { Authorization: `Bearer ${key}` } });
      location.reload();
    } catch (refusal) {
      problem.textContent = `Cannot log in: ${refusal.message}.`;
    }
  };
  const submit = (event) => {
    event.preventDefault();
    logIn(input.value);
  };
  const choose = async ({ target }) => target.files[0] && logIn(await target.files[0].slice(0, FILE_BYTES_MAX).text());
  const form = h(
    "form",
    { class: "login", onsubmit: submit },
    h("h1", {}, "Log in"),
    h("p", { class: "intro" }, "This cluster is secured. An administrator creates your credentials with ", h("code", {}, "doldam admin key create"), "."),
    h("label", { class: "field" }, "Access key", input),
    h("label", { class: "field" }, "Or choose your credentials file", h("input", { type: "file", onchange: choose })),
    problem,
    h("button", { class: "main" }, "Log in"),
  );
  main.append(form);
  input.focus();
  offerKerberos(form);
}

/** Adds a button for Kerberos if the cluster allows it. The browser responds to the server's challenge by itself. */
async function offerKerberos(form) {
  const methods = await ask("api/login-methods", "GET", { cache: "no-store" }).catch(() => null);
  if (!methods?.kerberos) return;
  const problem = h("p", { role: "alert", class: "problem" });
  const logIn = async () => {
    try {
      await ask("api/login", "POST");
      location.reload();
    } catch ({ message, nextStep, asksForTicket }) {
      problem.textContent = asksForTicket
        ? "Cannot log in: your browser sent no Kerberos ticket. Run kinit, and allow Negotiate authentication for this host in the browser's settings."
        : `Cannot log in: ${message}; ${nextStep}.`;
    }
  };
  form.querySelector(".intro").replaceWith(
    h("button", { type: "button", class: "main", onclick: logIn }, "Log in with Kerberos"),
    problem,
    h("p", { class: "note" }, "Or use an access key from an administrator."),
  );
}

export async function logOut() {
  try {
    const { status } = await request("api/logout", { method: "POST" });
    if (status !== 202) return location.reload();
    dispatchEvent(new Event("unauthenticated"));
    document.querySelector(".login .problem").textContent = "You are logged out here, but no leader has confirmed it. Other servers may still accept the session.";
  } catch (refusal) {
    document.getElementById("main").prepend(refusalText(refusal));
  }
}
