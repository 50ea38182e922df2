// A page of a queue's dead letters, which can be retried and dropped.

/** @import {DeadLetter, QueueName} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { get, request } from "../api.js";
import { pretty, show } from "../bytes.js";
import { box, h } from "../dom.js";
import { count } from "../format.js";
import { actionBadge, ask, askName, button, card, data, empty, form, link, loaded, note } from "../widgets.js";
import { queuePath } from "./queues.js";

const PAGE_LETTERS = 50;

/** @param {QueueName} name @param {"retry" | "drop"} step @param {DeadLetter[]} chosen */
async function change(name, step, chosen) {
  const letters = chosen.map(({ partition, offset }) => ({ partition, offset }));
  await request(`${queuePath(name)}/dead/${step}`, {}, { method: "POST", body: JSON.stringify({ letters }) });
  go();
}

/** @param {QueueName} name @param {DeadLetter} letter */
function letterBox(name, letter) {
  const { event } = letter;
  const key = letter.key ? link(keyAddress(name.keyspace, letter.key), data(show(letter.key))) : "No key";
  const died = letter.died.replace("T", " ");
  const askDrop = () => ask("Drop the letter", () => change(name, "drop", [letter]), h("p", {}, "Its job will never run."));
  return box(
    "event",
    box("row middle", key, event && actionBadge(event)),
    note(`Partition ${letter.partition}, offset ${letter.offset}. It failed for good at ${died}, after ${count(letter.attempts, "attempt")}.`),
    letter.error && h("pre", { className: "bad" }, show(letter.error, letter.error.length)),
    event?.action === "put" && h("pre", {}, pretty(event.payload)),
    !letter.in_log && note(event ? "The log no longer has this event, so it cannot be retried." : "Its event is no longer kept."),
    form("row", () => change(name, "retry", [letter]), h("button", { disabled: !letter.in_log }, "Retry"), button("Drop", askDrop, "danger")),
  );
}

/** @param {QueueName} name @param {string} cursor Empty for the first page. */
async function page(name, cursor) {
  /** @type {{letters: DeadLetter[], cursor: string | null}} */
  const { letters, cursor: next } = await get(`${queuePath(name)}/dead`, { limit: String(PAGE_LETTERS), cursor });
  const pageLink = (/** @type {string} */ from, /** @type {string} */ text) => link(address("queue", { keyspace: name.keyspace, name: name.queue, cursor: from }), text);
  const warning = h("p", {}, `The jobs of the ${count(letters.length, "letter")} on this page will never run.`);
  const askDrop = () => askName("Drop the letters", name.queue, () => change(name, "drop", letters), warning);
  const forAll = letters.length > 1 ? [h("button", {}, "Retry this page"), button("Drop this page", askDrop, "danger")] : [];
  const links = [cursor && pageLink("", "First page"), next && pageLink(next, "Next page")];
  return [
    form("row middle", () => change(name, "retry", letters), button("Refresh", () => go()), ...forAll, ...links),
    ...letters.map((letter) => letterBox(name, letter)),
    !letters.length && empty(cursor || next ? "None on this page." : "No dead letters."),
  ];
}

/** @param {QueueName} name @param {string} cursor Empty for the first page. */
export const deadLetters = (name, cursor) => card("Dead letters", loaded(() => page(name, cursor)));
