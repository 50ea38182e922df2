// The parts that views are made of.

/** @import {Child} from "./dom.js" */
import { Problem, pause } from "./api.js";
import { show } from "./bytes.js";
import { box, fill, h } from "./dom.js";

const REFRESH_MS = 2000;

/** @param {string} title @param {Child[]} children */
export const card = (title, ...children) => h("section", { className: "card" }, h("h2", {}, title), box("stack", ...children));
/** @param {string} title @param {Child[]} about */
export const heading = (title, ...about) => box("", h("h1", {}, title), h("p", { className: "muted" }, ...about));
/** @param {string} text */
export const empty = (text) => h("p", { className: "empty" }, text);
/** @param {string} text @param {string} tone */
export const badge = (text, tone) => h("span", { className: `badge ${tone}` }, text);
/** @param {string} text */
export const data = (text) => h("span", { className: "data" }, text);
/** @param {string} href @param {Child} text */
export const link = (href, text) => h("a", { href }, text);
/** @param {string} text @param {() => void} onclick */
export const button = (text, onclick, className = "") => h("button", { type: "button", onclick, className }, text);
/** @param {string} label @param {HTMLElement} control */
export const field = (label, control) => h("label", {}, label, control);
/** @param {string[]} values @param {string} chosen @param {string} none The text of the empty value. */
export const select = (values, chosen, none = "all") => h("select", {}, ...values.map((value) => h("option", { value, selected: value === chosen }, value || none)));
/** @param {Child[]} text */
export const note = (...text) => h("p", { className: "muted" }, ...text);
/** @param {[string, string][]} figures */
export const tiles = (figures) =>
  box("tiles", ...figures.map(([name, value]) => box("card", h("span", { className: "muted" }, name), h("strong", {}, value))));

/** The class with the colour of a node. @param {number} node */
export const colour = (node) => `c${(node + 7) % 8}`;
/** @param {string} text @param {string} className */
export const dotted = (text, className) => h("span", {}, h("span", { className: `dot ${className}` }), text);

/** @param {number} value @param {number} most */
export function bar(value, most) {
  const filled = h("span");
  filled.style.width = `${(100 * value) / (most || 1)}%`;
  return h("span", { className: "bar" }, filled);
}

/** @param {string} tone @param {string} title @param {Child[]} text */
export const notice = (tone, title, ...text) => box(`notice ${tone}`, h("strong", {}, title), h("p", {}, ...text));

/** @param {Problem} error */
function titleOf({ status, field }) {
  if (field !== undefined) return field ? `The field “${show(field)}” does not fit the schema` : "The value does not fit the schema";
  /** @type {Record<number, string>} */
  const titles = { 0: "No connection", 403: "Not allowed", 404: "Not found", 410: "No longer kept", 412: "Changed meanwhile" };
  return titles[status];
}

/** @param {unknown} error */
export function problem(error) {
  const title = (error instanceof Problem && titleOf(error)) || "That did not work";
  return Object.assign(notice("bad", title, error instanceof Error ? error.message : String(error)), { role: "alert" });
}

/** A column whose name begins with `#` has numbers. @param {string[]} columns @param {Child[][]} rows */
export function table(columns, rows, none = "") {
  if (!rows.length) return empty(none);
  const aligned = columns.map((name) => ({ className: name.startsWith("#") ? "number" : "" }));
  const head = h("tr", {}, ...columns.map((name, at) => h("th", aligned[at], name.replace(/^#/, ""))));
  const body = rows.map((row) => h("tr", {}, ...row.map((cell, at) => h("td", aligned[at], cell))));
  return box("scroll", h("table", {}, h("thead", {}, head), h("tbody", {}, ...body)));
}

/** The button that shows more below its row of a table. @param {string} name What the row is about. @param {() => Child[]} details */
export function opener(name, details) {
  const toggle = h("button", { type: "button", className: "opener", ariaLabel: `Open ${name}`, ariaExpanded: "false" });
  const content = h("td", { className: "opened" });
  const opened = h("tr", {}, content);
  toggle.onclick = () => {
    const row = toggle.closest("tr");
    toggle.ariaExpanded = String(!opened.isConnected);
    if (opened.isConnected || !row) return opened.remove();
    content.colSpan = row.cells.length;
    content.replaceChildren(box("stack", ...details()));
    row.after(opened);
  };
  return toggle;
}

/** Shows what `load` returns, or its error. @param {() => Promise<Child[]>} load */
export function loaded(load) {
  const content = box("stack", empty("Loading…"));
  load().then((children) => fill(content, ...children), (error) => fill(content, problem(error)));
  return content;
}

/**
 * The same, again and again. After an error, the last content stays below it.
 * @param {AbortSignal} signal @param {() => Promise<Child[]>} load
 */
export function live(signal, load) {
  const [trouble, content] = [box("stack"), box("stack", empty("Loading…"))];
  (async () => {
    for (let isFirst = true; !signal.aborted; await pause(REFRESH_MS)) {
      // A refresh would take away what the user is about to copy.
      if (!isFirst && (document.hidden || getSelection()?.toString())) continue;
      try {
        fill(content, ...(await load()));
        fill(trouble);
      } catch (error) {
        if (isFirst) fill(content);
        fill(trouble, problem(error));
      }
      isFirst = false;
    }
  })();
  return box("stack", trouble, content);
}

/** @param {string} className @param {() => unknown} submit Its error is shown. @param {Child[]} children */
export function form(className, submit, ...children) {
  const [trouble, element] = [box("stack"), h("form", { className }, ...children)];
  let isBusy = false;
  element.onsubmit = async (event) => {
    event.preventDefault();
    if (isBusy) return;
    isBusy = true;
    fill(trouble);
    await (async () => submit())().catch((error) => fill(trouble, problem(error)));
    isBusy = false;
  };
  return box("stack", element, trouble);
}

/** A dialog that stays until `submit` has succeeded. @param {string} title @param {() => Promise<unknown>} submit @param {Child[]} children */
export function ask(title, submit, ...children) {
  const dialog = h("dialog", { className: "card", ariaLabel: title, onclose: () => dialog.remove() });
  const buttons = box("row", h("button", { className: "primary" }, title), button("Cancel", () => dialog.close()));
  dialog.append(h("h2", {}, title), form("stack", () => submit().then(() => dialog.close()), ...children, buttons));
  document.querySelector("main")?.append(dialog);
  dialog.showModal();
}

/** The same for what destroys data: the user has to type its name. @param {string} title @param {string} name @param {() => Promise<unknown>} submit @param {Child[]} children */
export function askName(title, name, submit, ...children) {
  const typed = h("input", { autocomplete: "off" });
  const checked = async () => {
    if (typed.value !== name) throw new Error("That is not the name. Nothing was changed.");
    await submit();
  };
  ask(title, checked, ...children, field(`Type “${name}” to confirm`, typed));
}

/** What an event does. @param {{action: string, expired?: boolean, erased?: boolean}} event */
export const actionBadge = (event) => (event.expired ? badge("expired", "warn") : badge(event.erased ? "erased" : event.action, event.action === "put" ? "good" : "bad"));
/** Asks for a time to live. Empty: that of the keyspace. */
export const ttlInput = (value = "") => h("input", { value, placeholder: "30m, or forever" });
