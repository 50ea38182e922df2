// The form for a password or a token.

import { go } from "./address.js";
import { isLoggedIn, logIn, logOut } from "./api.js";
import { box, h } from "./dom.js";
import { card, field, form, notice } from "./widgets.js";

/** Forgets the credentials that the node has just refused. */
export function login() {
  const refused = isLoggedIn() && notice("bad", "Not accepted", "The user, password or token is wrong.");
  logOut();
  const user = h("input", { autocomplete: "username" });
  const secret = h("input", { type: "password", autocomplete: "current-password", required: true });
  const submit = () => {
    const bytes = new TextEncoder().encode(`${user.value}:${secret.value}`);
    logIn(user.value ? `Basic ${btoa(String.fromCharCode(...bytes))}` : `Bearer ${encodeURIComponent(secret.value.trim())}`);
    go();
  };
  const fields = [field("User (empty for a token)", user), field("Password or token", secret)];
  return box("login", card("Log in", refused, form("stack", submit, ...fields, h("button", { className: "primary" }, "Log in"))));
}
