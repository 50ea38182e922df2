// Shows the view that the address names.

/** @import {View} from "./types.js" */
import { go } from "./address.js";
import { isLoggedIn, logOut } from "./api.js";
import { box, fill } from "./dom.js";
import { login } from "./login.js";
import { changes } from "./views/changes.js";
import { cluster } from "./views/cluster.js";
import { group } from "./views/group.js";
import { groups } from "./views/groups.js";
import { key } from "./views/key.js";
import { keyspace } from "./views/keyspace.js";
import { keyspaces } from "./views/keyspaces.js";
import { queue } from "./views/queue.js";
import { queues } from "./views/queues.js";
import { ring } from "./views/ring.js";
import { transaction } from "./views/transaction.js";
import { empty, problem } from "./widgets.js";

/** @type {Map<string, View>} */
const views = new Map(Object.entries({ cluster, ring, keyspaces, keyspace, key, changes, groups, group, queues, queue, transaction }));
const main = /** @type {HTMLElement} */ (document.querySelector("main"));
const logout = /** @type {HTMLElement} */ (document.querySelector("#logout"));
let shown = new AbortController();

function route() {
  shown.abort();
  shown = new AbortController();
  const [, name = "cluster", query = ""] = /^#\/([^?]+)\??(.*)$/.exec(location.hash) ?? [];
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.getAttribute("href")?.startsWith(`#/${name}`) ? "page" : null;
  }
  logout.hidden = !isLoggedIn();
  try {
    const view = views.get(name)?.(new URLSearchParams(query), shown.signal);
    fill(main, view ? box("stack", ...view) : empty("There is no such view."));
  } catch (error) {
    fill(main, problem(error));
  }
  document.title = `${main.querySelector("h1")?.textContent ?? "Console"} · Starling`;
}

addEventListener("hashchange", () => {
  route();
  main.focus({ preventScroll: true });
});
addEventListener("unauthorized", () => {
  if (shown.signal.aborted) return;
  shown.abort();
  fill(main, login());
  logout.hidden = true;
  main.querySelector("input")?.focus();
});
logout.onclick = () => {
  logOut();
  go();
};
route();
