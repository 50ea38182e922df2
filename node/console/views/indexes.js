// The secondary indexes of a keyspace, and the dialogs that create and drop one.

/** @import {Index, Keyspace} from "../types.js" */
import { address, go } from "../address.js";
import { get, request } from "../api.js";
import { visible } from "../bytes.js";
import { box, h } from "../dom.js";
import { count, number } from "../format.js";
import { ask, askName, badge, button, card, data, field, link, live, note, table } from "../widgets.js";

/** @param {Keyspace} keyspace */
export const mayHaveIndexes = ({ name, settings }) => !settings.topic && !name.startsWith("_");

/** @param {Keyspace} keyspace @returns {Promise<Index[]>} */
export const listIndexes = async ({ path }) => /** @type {{indexes: Index[]}} */ (await get(`${path}/indexes`)).indexes;

/** @param {Keyspace} keyspace @param {string} name */
const pathOfIndex = ({ path }, name) => `${path}/indexes/${encodeURIComponent(name)}`;

/** @param {Keyspace} keyspace */
function askCreate(keyspace) {
  const name = h("input", { required: true, pattern: "[A-Za-z0-9_\\-]+", title: "Letters, digits, - and _", placeholder: "by-customer" });
  const inputs = ["Field", "Second field", "Third field", "Fourth field"].map((label, at) => ({ label, input: h("input", { required: at === 0 }) }));
  const create = async () => {
    const fields = inputs.map((it) => it.input.value).filter(Boolean);
    await request(pathOfIndex(keyspace, name.value), {}, { method: "PUT", body: JSON.stringify({ fields }) });
    go();
  };
  const advice = "Write a field as city or address.city, and the elements of an array as $.tags[*] or $.items[*].sku.";
  ask("Create the index", create, field("Name", name), box("fields", ...inputs.map((it) => field(it.label, it.input))), note(advice));
}

/** @param {Keyspace} keyspace @param {string} name */
function askDrop(keyspace, name) {
  const drop = () => request(pathOfIndex(keyspace, name), {}, { method: "DELETE" }).then(() => go(address("keyspace", { name: keyspace.name })));
  askName("Drop the index", name, drop, h("p", {}, "Its queries will fail. The keys and values of the keyspace stay."));
}

/** @param {Keyspace} keyspace @param {AbortSignal} signal */
export function indexes(keyspace, signal) {
  const row = (/** @type {Index} */ it) => [
    link(address("keyspace", { name: keyspace.name, index: it.name }), it.name),
    data(visible(it.fields.join(", "))),
    it.ready ? badge("ready", "good") : badge(`building ${count(it.building, "partition")}`, "warn"),
    number(it.indexed),
    number(it.skipped),
    count(it.lag, "event"),
    keyspace.isAdmin && button("Drop", () => askDrop(keyspace, it.name), "danger"),
  ];
  const columns = ["Name", "Fields", "State", "#Keys", "#Without the field", "#Lag", "#"];
  const list = async () => [table(columns, (await listIndexes(keyspace)).map(row), "None yet. An index finds keys by the fields of their values.")];
  return card("Secondary indexes", live(signal, list), keyspace.isAdmin && box("row", button("New index", () => askCreate(keyspace))));
}
