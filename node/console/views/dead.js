// A queue's dead letters, grouped by error. They can be filtered, retried and dropped.

/** @import {DeadLetter, QueueName} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { get, request } from "../api.js";
import { pretty, show } from "../bytes.js";
import { box, h } from "../dom.js";
import { count, isoTime, number } from "../format.js";
import { actionBadge, ask, askName, badge, button, card, data, empty, field, form, link, loaded, note, opener, table } from "../widgets.js";
import { queuePath } from "./queues.js";

const PAGE_LETTERS = 1000;
/** So many groups are shown, and so many letters of each. */
const GROUPS_MAX = 20;
const ROWS_MAX = 20;
const ERROR_SHOWN_MAX = 160;

/** @typedef {{text: string, cursor: string}} Choice The filter, and the page. Both are empty by default. */

/** @param {QueueName} name @param {string} cursor @returns {Promise<{letters: DeadLetter[], cursor: string | null}>} */
const readPage = (name, cursor) => get(`${queuePath(name)}/dead`, { limit: String(PAGE_LETTERS), cursor });

/** @param {DeadLetter[]} letters @param {string} text */
const matching = (letters, text) => letters.filter(({ key, error }) => [show(key, Infinity), error].some((it) => it.toLowerCase().includes(text.toLowerCase())));

/** @param {QueueName} name @param {"retry" | "drop"} step @param {DeadLetter[]} chosen */
async function send(name, step, chosen) {
  const letters = chosen.map(({ partition, offset }) => ({ partition, offset }));
  await request(`${queuePath(name)}/dead/${step}`, {}, { method: "POST", body: JSON.stringify({ letters }) });
}

/** @param {QueueName} name @param {"retry" | "drop"} step @param {DeadLetter[]} chosen */
const change = (name, step, chosen) => send(name, step, chosen).then(() => go());

/** Goes through all pages once, so a job that dies again meanwhile stays dead. @param {QueueName} name @param {string} text */
async function retryAll(name, text) {
  for (let cursor = /** @type {string | null} */ (""); cursor !== null; ) {
    const page = await readPage(name, cursor);
    await send(name, "retry", matching(page.letters, text));
    cursor = page.cursor;
  }
  go();
}

/** Errors that differ only in their numbers and ids form one group. The largest group comes first. @param {DeadLetter[]} letters */
function groupsOf(letters) {
  const groups = Map.groupBy(letters, ({ error }) => error.replace(/[\da-f]{8,}|[a-z]*\d[\da-z]*/gi, "0"));
  return [...groups.values()].sort((one, other) => other.length - one.length);
}

/** @param {QueueName} name @param {DeadLetter} letter */
function details(name, letter) {
  const { event } = letter;
  const askDrop = () => ask("Drop the letter", () => change(name, "drop", [letter]), h("p", {}, "Its job will never run."));
  return [
    letter.error && h("pre", { className: "bad" }, show(letter.error, letter.error.length)),
    event?.action === "put" && h("pre", {}, pretty(event.payload)),
    !event && note("Its event is no longer kept, so it cannot be retried."),
    form("row", () => change(name, "retry", [letter]), h("button", { disabled: !event }, "Retry"), button("Drop", askDrop, "danger")),
  ];
}

/** @param {QueueName} name @param {DeadLetter[]} letters Of one group. */
function groupBox(name, letters) {
  const rows = letters.slice(0, ROWS_MAX).map((letter) => [
    h("span", {}, opener(show(letter.key), () => details(name, letter)), letter.key ? link(keyAddress(name.keyspace, letter.key), data(show(letter.key))) : "No key"),
    letter.event && actionBadge(letter.event),
    isoTime(letter.died),
    number(letter.attempts),
    `${letter.partition} / ${letter.offset}`,
  ]);
  const warning = h("p", {}, `The jobs of these ${number(letters.length)} letters will never run.`);
  const askDrop = () => askName("Drop the letters", name.queue, () => change(name, "drop", letters), warning);
  const content = box(
    "stack",
    table(["Key", "Action", "Failed for good", "#Attempts", "#Partition / offset"], rows),
    letters.length > ROWS_MAX && note(`And ${number(letters.length - ROWS_MAX)} more. Use the filter to find one.`),
    letters.length > 1 && form("row", () => change(name, "retry", letters), h("button", {}, "Retry these"), button("Drop these", askDrop, "danger")),
  );
  const title = h("summary", {}, badge(number(letters.length), "bad"), " ", data(show(letters[0].error, ERROR_SHOWN_MAX) || "Without an error"));
  return h("details", {}, title, content);
}

/** @param {QueueName} name @param {Choice} choice */
async function page(name, { text, cursor }) {
  const { letters: all, cursor: next } = await readPage(name, cursor);
  const letters = matching(all, text);
  const groups = groupsOf(letters);
  const at = (/** @type {Partial<Choice>} */ choice) => address("queue", { keyspace: name.keyspace, name: name.queue, text, ...choice });
  const filter = h("input", { value: text });
  const askRetry = () => ask("Retry the letters", () => retryAll(name, text), h("p", {}, `All dead letters${text ? " that match the filter" : ""} become jobs again.`));
  const controls = [field("Key or error contains", filter), h("button", {}, "Filter"), button("Refresh", () => go()), (letters.length > 0 || !!next) && button("Retry all", askRetry)];
  const links = [cursor && link(at({}), "First page"), next && link(at({ cursor: next }), "Next page")];
  return [
    form("row", () => go(at({ text: filter.value })), ...controls),
    ...groups.slice(0, GROUPS_MAX).map((group) => groupBox(name, group)),
    groups.length > GROUPS_MAX && note(`And ${count(groups.length - GROUPS_MAX, "more error")}. Use the filter to find one.`),
    !letters.length && empty(all.length || cursor || next ? "None on this page matches." : "No dead letters."),
    box("row", ...links),
  ];
}

/** @param {QueueName} name @param {Choice} choice */
export const deadLetters = (name, choice) => card("Dead letters", loaded(() => page(name, choice)));
