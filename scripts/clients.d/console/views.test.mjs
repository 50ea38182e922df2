// Uses each view of the console. Keys, values, headers and the group's name are markup, which must stay text.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { after, afterEach, test } from "node:test";
import { api, browser, cluster, host, open, put } from "./support.mjs";

const HOSTILE = `<img src=x onerror="document.title='run'">&#/?%`;
const GROUP = `groups/${encodeURIComponent(HOSTILE)}`;

const page = await browser.newPage({ ignoreHTTPSErrors: true });
page.setDefaultTimeout(20_000);
/** @type {string[]} */
const faults = [];
page.on("pageerror", (error) => faults.push(error.message));
page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && faults.push(message.text()));
page.on("request", (request) => new URL(request.url()).host === host || faults.push(request.url()));
afterEach(async () => {
  assert.deepEqual(faults.splice(0), []);
  assert.equal(await page.locator("main img").count(), 0);
});
after(() => browser.close());

/** @param {string | RegExp} text */
const see = (text) => page.locator("main").getByText(text).first().waitFor();
/** @param {string} name */
const press = (name) => page.getByRole("button", { name, exact: true }).click();
/** @param {string} name */
const follow = (name) => page.getByRole("link", { name, exact: true }).first().click();
/** @param {string} label @param {string} text */
async function enter(label, text) {
  await page.getByLabel(label).fill(text);
  await page.keyboard.press("Enter");
}
/** Waits until that row of the card "Retention" has all these cells. @param {number} row From 1. @param {(string | RegExp)[]} cells */
function seeKept(row, ...cells) {
  const found = page.locator("section", { has: page.getByRole("heading", { name: "Retention" }) }).locator(`tbody tr:nth-child(${row})`);
  return cells.reduce((it, name) => it.filter({ has: page.getByRole("cell", { name, exact: true }) }), found).waitFor({ timeout: 60_000 });
}

await api("PUT", "keyspaces/orders");

test("the hottest key leads to its history and its past", async () => {
  const { stamp } = JSON.parse(await put("orders", HOSTILE, '{"id":12345678901234567890,"state":"placed"}'));
  const events = [{ payload: `{"id":12345678901234567890,"state":${JSON.stringify(HOSTILE)}}`, headers: [[HOSTILE, HOSTILE]] }];
  await api("POST", "keyspaces/orders/append", JSON.stringify({ key: HOSTILE, events }));
  await open(page, "cluster");
  await see("3 of 3");
  await page.getByRole("link", { name: "<img src=x" }).click();
  await see(`${HOSTILE}: ${HOSTILE}`);
  assert.deepEqual(await page.locator("del").allTextContents(), ['-   "state": "placed"', '- "content-type": "text/plain;charset=UTF-8"']);
  await enter("As of", stamp);
  await see(`Value at ${stamp}`);
  assert.match(await page.locator("pre").first().innerText(), /12345678901234567890,\s+"state": "placed"/);
  await enter("As of", "1h");
  await see("The key had no value at that time.");
});

test("keys are added, edited, found and deleted, and a keyspace is dropped by its name", async () => {
  await api("PUT", "keyspaces/scratch");
  await api("PUT", "keyspaces/scratch/keys/%FF%00", "binary key");
  await open(page, "keyspaces");
  await follow("scratch");
  await follow("0x ff 00");
  await see("+ binary key");
  await follow("scratch");
  await press("New key");
  await page.getByLabel("Value").fill("one");
  await page.getByLabel("Key", { exact: true }).fill("..");
  await press("Add the key");
  await press("Edit");
  await page.getByRole("textbox", { name: "Value" }).fill("two");
  await press("Put the value");
  await see("+ two");
  await press("Delete");
  await enter("to confirm", "..");
  await see("The key is deleted.");
  await follow("scratch");
  await press("New key");
  await page.getByLabel("Value").fill("fleeting");
  await page.getByLabel("Key", { exact: true }).fill("session");
  await page.getByLabel("Time to live").fill("1h");
  await press("Add the key");
  await see(/Expires in \d+ min/);
  await press("Edit");
  await page.getByLabel("Time to live").fill("1ms");
  await press("Put the value");
  await see("The value has expired.");
  while (!(await page.getByText("expired", { exact: true }).count())) await page.reload().then(() => see("History"));
  await page.getByRole("link", { name: /^20\d\d-/ }).last().click();
  await page.locator("pre").getByText("fleeting", { exact: true }).first().waitFor();
  await follow("scratch");
  await enter("Prefix", HOSTILE);
  await see("No keys here.");
  await press("Drop keyspace");
  await enter("to confirm", "orders");
  await see("That is not the name.");
  await api("GET", "keyspaces/scratch");
  await enter("to confirm", "scratch");
  await page.getByRole("link", { name: "orders" }).waitFor();
  await assert.rejects(api("GET", "keyspaces/scratch"), /KeyspaceUnknown/);
});

test("an edit saves what it shows", async () => {
  const text = "a,b\r\n\\u{d}\0\n";
  await put("default", "table", text);
  await open(page, "key?keyspace=default&key=table");
  await press("Edit");
  const area = page.getByRole("textbox", { name: "Value" });
  await area.fill(`${await area.inputValue()}more`);
  await press("Put the value");
  await see("+ more");
  assert.equal(await api("GET", "keyspaces/default/keys/table"), `${text}more`);

  const events = [{ payload: { base64: "H4v/" }, headers: [["Content-Encoding", "gzip"], ["by", "ann"]] }];
  await api("POST", "keyspaces/default/append", JSON.stringify({ key: "packed", events }));
  await open(page, "key?keyspace=default&key=packed");
  await press("Replace with text");
  await area.fill("plain");
  await press("Put the value");
  await see("+ plain");
  await see("by: ann");
  assert.equal(await api("GET", "keyspaces/default/keys/packed"), "plain");
});

test("a keyspace shows its owner, its fields and its readers, and the editors name a field that does not fit", async () => {
  const path = "keyspaces/parts";
  const properties = { stock: { type: "integer", minimum: 0, description: HOSTILE }, [HOSTILE]: { type: ["string", "null"] } };
  await api("PUT", path, '{"partitions":1}');
  await api("PUT", `${path}/schema`, JSON.stringify({ schema: { type: "object", properties, required: ["stock"] }, owner: `Stores ${HOSTILE}` }));
  await api("PUT", `${path}/queues/reorder`, "{}");
  await api("PUT", `${path}/indexes/by-stock`, '{"field":"stock"}');
  await api("POST", "groups/inventory/reset?keyspace=parts&to=earliest");
  await open(page, "keyspace?name=parts");
  const card = page.locator("section", { has: page.getByRole("heading", { name: "Owner, schema and readers" }) });
  for (const name of ["inventory", "reorder", "by-stock"]) await card.getByRole("link", { name }).waitFor();
  await see(`Stores ${HOSTILE}`);
  await see("version 1");
  const rows = await Promise.all((await card.locator("tbody tr").all()).map((row) => row.locator("td").allTextContents()));
  assert.deepEqual(rows.sort(), [[HOSTILE, "string or null", "optional", ""], ["stock", "integer", "required", HOSTILE]]);

  await press("New key");
  await page.getByLabel("Key", { exact: true }).fill("bolt");
  await page.getByRole("textbox", { name: "Value", exact: true }).fill("many");
  await press("Add the key");
  await see("The value does not fit the schema");
  await page.getByRole("textbox", { name: "Value", exact: true }).fill('{"stock":1}');
  await press("Add the key");
  await press("Edit");
  await page.getByRole("textbox", { name: "Value" }).fill('{"stock":-1}');
  await press("Put the value");
  await see("The field “stock” does not fit the schema");
  // Later tests expect only their own groups and queues.
  await api("DELETE", "groups/inventory");
  await api("DELETE", `${path}/queues/reorder`);
});

test("different versions never look equal", async () => {
  const long = "A".repeat(25_000);
  const values = [[`${long}1`, `${long}2`], [{ base64: `${long}/w==` }, { base64: `${long}/g==` }], ["[1,2]", "[1, 2]"], ["\r", "\\u{d}"], ["0x ff", { base64: "/w==" }]];
  const pairs = [...values.map((pair) => pair.map((payload) => ({ payload }))), [{ headers: [["a", ""]] }, { headers: [["a", null]] }]];
  for (const [at, events] of pairs.entries()) {
    await api("POST", "keyspaces/default/append", JSON.stringify({ key: `pair-${at}`, events }));
    await open(page, `key?keyspace=default&key=pair-${at}&show=differences`);
    await page.locator("del").waitFor();
  }
});

test("it reads and writes behind a proxy that asks for a login and replaces the host", async (context) => {
  const proxy = createServer((asked, answer) => {
    if (asked.headers.authorization !== `Basic ${btoa("ann:secret")}`) return void answer.writeHead(401, { "www-authenticate": 'Basic realm="proxy"' }).end();
    const options = { method: asked.method, headers: { ...asked.headers, host } };
    asked.pipe(request(`http://${host}${asked.url}`, options, (got) => got.pipe(answer.writeHead(Number(got.statusCode), got.headers))));
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (proxy.address());
  const behind = await browser.newPage();
  context.after(() => behind.close().then(() => proxy.close().closeAllConnections()));
  await put("default", "proxied", "one");
  await behind.goto(`http://ann:secret@127.0.0.1:${port}/console/#/key?keyspace=default&key=proxied`);
  await behind.getByRole("button", { name: "Edit" }).click();
  await behind.getByRole("textbox", { name: "Value" }).fill("two");
  await behind.getByRole("button", { name: "Put the value" }).click();
  await behind.getByText("+ two").waitFor();
});

test("a keyspace shows each node's bytes, oldest record and bounds", async () => {
  await api("PUT", "keyspaces/kept");
  await open(page, "keyspace?name=kept");
  await seeKept(1, "Whole", "0 B", "–", "7 days or 4.0 GiB of archives");
  const { stamp } = JSON.parse(await put("kept", "key", "x".repeat(3000)));
  const oldest = new Date(parseInt(stamp)).toISOString().replace("T", " ");
  for (const node of [1, 2, 3]) await seeKept(node, String(node), "Whole", /^[1-9][\d.]* (Ki)?B$/, oldest);

  for (const [flags, bounds, setting = bounds] of [
    ["--log-size 10GiB", "10.0 GiB per partition"],
    ["--log-age 90d", "90 days or 10.0 GiB per partition"],
    ["--log-age forever --log-size default", "any age and size", "forever"],
  ]) {
    await cluster("starling", "keyspace", "alter", "kept", ...flags.split(" "));
    for (const node of [1, 2, 3]) await seeKept(node, bounds);
    await page.locator("dl > div", { hasText: "Log kept" }).getByText(setting, { exact: true }).waitFor();
  }
});

test("a keyspace shows the troubles of its logs, in the order of the nodes", async (context) => {
  const usual = { table_bytes: 1024, change_bytes: 2048, archive_bytes: 4096, oldest: null, age_ms_max: null, partition_bytes_max: null, node_bytes_max: null };
  const nodes = [
    { ...usual, node: 1, lacking_logs: 1, files_given_up: 0, unenforced_bound: false },
    { ...usual, node: 10, lacking_logs: 0, files_given_up: 1, unenforced_bound: true },
  ];
  await page.route(/\/orders\/usage/, (route) => route.fulfill({ json: { nodes, unreported: [2] } }));
  context.after(() => page.unrouteAll({ behavior: "ignoreErrors" }));
  await open(page, "keyspace?name=orders");
  await seeKept(1, "1", "Fetching records", "1.0 KiB", "6.0 KiB");
  await seeKept(2, "2", "No report");
  await seeKept(3, "10", "Shortened by a full disk");
  await see("A bound is not enforced");
});

test("a reset shows its effect first", async () => {
  await api("POST", `${GROUP}/reset?keyspace=orders&to=earliest`);
  const lag = async () => JSON.parse(await api("GET", "groups")).groups[0].keyspaces[0].lag;
  await open(page, "groups");
  await follow(HOSTILE);
  await see("Nobody is consuming.");
  await enter("Go on from", "latest");
  await see("skip 2 events");
  assert.equal(await lag(), 2);
  await enter("to confirm", HOSTILE);
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal(await lag(), 0);
});

test("a queue is created, paused and dropped, and its dead letters are retried and dropped", async () => {
  const path = "keyspaces/parcels/queues/shipping";
  const giveUp = async () => {
    const [{ receipt }] = JSON.parse(await api("POST", `${path}/receive?wait_ms=30000`)).jobs;
    await api("POST", `${path}/settle`, JSON.stringify({ verdicts: [{ receipt, verdict: "give_up", error: HOSTILE }] }));
    while (!JSON.parse(await api("GET", `${path}/dead`)).letters.length) await page.waitForTimeout(50);
    await press("Refresh");
    await page.locator("summary", { hasText: HOSTILE }).click();
    await press(`Open ${HOSTILE}`);
  };
  await api("PUT", "keyspaces/parcels", '{"partitions":2}');
  await put("parcels", HOSTILE, HOSTILE);
  await open(page, "queues?keyspace=parcels");
  await press("New queue");
  await page.getByLabel("Attempts").fill("3");
  await enter("Name", "shipping");
  await see("No dead letters.");
  assert.equal(JSON.parse(await api("GET", path)).settings.attempts, 3);
  await giveUp();
  await press("Retry");
  await see("No dead letters.");
  await giveUp();
  await press("Drop");
  await press("Drop the letter");
  await see("No dead letters.");
  await press("Pause");
  await page.getByRole("button", { name: "Resume" }).waitFor();
  assert.equal(JSON.parse(await api("GET", path)).settings.paused, true);
  await press("Drop queue");
  await enter("to confirm", "shipping");
  await see("No queues yet.");
});

test("individual jobs are run and given up, and dead letters are grouped, filtered and retried together", async () => {
  const path = "keyspaces/mails/queues/send";
  await api("PUT", "keyspaces/mails", '{"partitions":2}');
  await api("PUT", path, JSON.stringify({ filter: { kinds: ["put"] } }));
  const operations = Array.from({ length: 97 }, (_, at) => ({ action: "put", key: `mail/${at}`, payload: HOSTILE }));
  await api("POST", "keyspaces/mails/batch", JSON.stringify({ operations: [...operations, { action: "put", key: HOSTILE, due: "1d" }] }));
  /** @param {{key: string, receipt: string}} job */
  const verdictOn = ({ key, receipt }) => {
    if (key === "mail/0") return { receipt, verdict: "retry", error: HOSTILE, delay_ms: 3_600_000 };
    return { receipt, verdict: "give_up", error: key.endsWith("7") ? "no address" : `timeout of ${key}` };
  };
  for (let left = operations.length; left > 0; ) {
    const { jobs } = JSON.parse(await api("POST", `${path}/receive?max=100&wait_ms=30000`));
    await api("POST", `${path}/settle`, JSON.stringify({ verdicts: jobs.map(verdictOn) }));
    left -= jobs.length;
  }
  await open(page, "queue?keyspace=mails&name=send");
  await see("no address");
  assert.deepEqual(await page.locator("summary .badge").allTextContents(), ["87", "9"]);
  assert.ok((await page.evaluate(() => document.body.scrollHeight)) < 2000);
  await page.getByRole("img", { name: "Events per second" }).waitFor();

  await see(HOSTILE);
  await press("Run now");
  await press("Run the job");
  assert.equal(JSON.parse(await api("POST", `${path}/receive?wait_ms=30000`)).jobs[0].key, "mail/0");
  await press("Due later");
  await see(HOSTILE);
  await press("Give up");
  await press("Give up the job");
  await see("No jobs are due later.");

  await enter("Key or error contains", "ADDRESS");
  await page.locator("summary", { hasText: "timeout" }).waitFor({ state: "detached" });
  await press("Retry all");
  await press("Retry the letters");
  await see("None on this page matches.");
  assert.equal(JSON.parse(await api("GET", path)).dead, 87);
});

test("the id of a transaction leads to its events in all keyspaces", async () => {
  const keyspaces = ["debits", "credits"];
  for (const keyspace of keyspaces) await api("PUT", `keyspaces/${keyspace}`, '{"ordered":true,"partitions":2}');
  const transfer = (/** @type {string} */ key) => api("POST", "transaction", JSON.stringify({ steps: keyspaces.map((keyspace) => ({ action: "put", keyspace, key, payload: HOSTILE })) }));
  const { request: id } = JSON.parse(await transfer("one"));
  await transfer("other");
  await open(page, "key?keyspace=debits&key=one");
  await follow(`starling.transaction: ${id}`);
  await see("2 events");
  assert.deepEqual((await page.locator(".event strong").allTextContents()).sort(), ["credits", "debits"]);
  await enter("Since", "1m");
  await see("2 events");
});

test("the tail pauses, and goes on when its node is killed and restarted", async () => {
  await open(page, "changes?keyspace=orders&offset=1");
  await see(/^1 event$|Live1 event$/);
  await press("Pause");
  await put("orders", "paused", HOSTILE);
  await see("Paused");
  assert.equal(await page.locator("tbody tr").count(), 1);
  await press("Continue");
  await page.getByRole("link", { name: "paused" }).waitFor();
  await cluster("kill", "1");
  await see("No connection");
  await cluster("starling", "put", "-k", "orders", "meanwhile", "");
  await cluster("restart", "1");
  await page.getByRole("link", { name: "meanwhile" }).waitFor();
  assert.equal(await page.locator("tbody tr").count(), 3);
});

test("a keyspace is created, altered, protected and brought back", async () => {
  await page.goto(`http://${host}/`);
  await follow("Keyspaces");
  await press("New keyspace");
  await page.getByLabel("Kind").selectOption("Conditional-only keyspace");
  await page.getByLabel("Name", { exact: true }).fill("orders");
  await enter("Log kept", "7");
  await see("Log kept: expected a whole number");
  await enter("Log kept", "7d");
  await see("A keyspace of this name exists.");
  await page.getByLabel("Name", { exact: true }).fill("streams");
  await press("Create the keyspace");
  await press("Drop keyspace");
  await enter("to confirm", "streams");
  await page.getByRole("row", { name: /^streams/ }).getByRole("button", { name: "Undrop" }).click();
  await press("Bring it back");
  await press("Change settings");
  await page.getByLabel("Protected").selectOption("yes");
  await enter("Versions kept", "50");
  await see(/^Protected$/);
  await see("Conditional-only keyspace");
  const { conditional_only, log_age_ms, history_versions_max } = JSON.parse(await api("GET", "keyspaces/streams"));
  assert.deepEqual([conditional_only, log_age_ms, history_versions_max], [true, 7 * 86_400_000, 50]);
  await assert.rejects(api("DELETE", "keyspaces/streams"), /protected/);
});

test("a stream is shown as events, and is erased", async () => {
  for (const events of [[{ json: "placed" }], [{ json: "paid", headers: [["by", HOSTILE]] }, { payload: HOSTILE }]]) {
    await api("POST", "keyspaces/streams/append", JSON.stringify({ key: "order", events }));
  }
  await open(page, "key?keyspace=streams&key=order");
  await see(`by: ${HOSTILE}`);
  const appends = (await page.locator(".append").allTextContents()).map((it) => it.match(/Revision \d|ends its append/g));
  assert.deepEqual(appends, [["Revision 2", "ends its append", "Revision 1"], ["Revision 0", "ends its append"]]);
  assert.equal(await page.locator("del, ins").count(), 0);
  await press("Erase");
  await enter("to confirm", "order");
  await see("The key is erased.");
  assert.doesNotMatch(await api("GET", "keyspaces/streams/changes?follow=false"), /paid/);
});

test("records are found by a text, a bounded number at a time, or by an index, and are downloaded", async () => {
  await api("PUT", "keyspaces/people", '{"partitions":1}');
  for (let thousand = 10; thousand < 21; thousand++) {
    const operations = Array.from({ length: 1000 }, (_, at) => ({ action: "put", key: `${thousand}-${at}`, json: thousand === 20 && at < 2 ? "Ørsta" : "Rome" }));
    await api("POST", "keyspaces/people/batch", JSON.stringify({ operations }));
  }
  await open(page, "keyspace?name=people");
  await enter("Contains", "ørs");
  await see("Searched 10,000 records.");
  await follow("Search further");
  await see("20-1");
  const [file] = await Promise.all([page.waitForEvent("download"), press("Download")]);
  assert.deepEqual((await readFile(await file.path(), "utf8")).trim().split("\n").map((it) => JSON.parse(it).key), ["20-0", "20-1"]);
  await follow("Changes");
  assert.equal(await page.getByLabel("Keyspace").inputValue(), "people");
  await cluster("starling", "keyspace", "drop", "people", "--yes");

  await api("PUT", "keyspaces/sizes", '{"partitions":1}');
  for (const size of [1, 2, 10]) await put("sizes", `size-${size}`, JSON.stringify({ size }));
  await cluster("starling", "index", "create", "-k", "sizes", "by-size", "--field", "size");
  await open(page, "keyspace?name=sizes");
  const found = page.locator("section", { hasText: "Download" });
  await found.waitFor();
  await page.getByLabel("Index").selectOption("by-size");
  await enter("size equals", "2");
  await found.getByRole("link", { name: "size-10" }).waitFor({ state: "detached" });
  assert.equal(await found.getByRole("link").innerText(), "size-2");
});

test("an index is created, searched with an open range and dropped, and its rows have columns and open in place", async () => {
  await api("PUT", "keyspaces/carts", '{"partitions":1}');
  for (const day of [1, 2, 3]) await put("carts", `cart-${day}`, `{"id":12345678901234567890,${JSON.stringify(HOSTILE)}:"7","to":{"name":"ada"},"day":${day}}`);
  await open(page, "keyspace?name=carts");
  await press("New index");
  for (const [label, text] of [["Name", "latest"], ["Field", "to.name"], ["Second field", "day"]]) await page.getByLabel(label, { exact: true }).fill(text);
  await press("Create the index");
  await page.getByRole("row", { name: "latest to.name, day ready 3 0 0 events" }).waitFor();
  await page.getByRole("combobox", { name: "Index" }).selectOption("latest");
  await page.getByLabel("to.name equals").fill("ada");
  await page.getByLabel("Order").selectOption("descending");
  await enter("Up to", "2");
  const found = page.locator("section", { hasText: "Download" });
  await found.getByRole("link", { name: "cart-3" }).waitFor({ state: "detached" });
  await found.getByRole("row", { name: 'cart-2 ada 2 12345678901234567890 "7"' }).waitFor();
  assert.deepEqual(await found.getByRole("link").allInnerTexts(), ["cart-2", "cart-1"]);
  assert.deepEqual(await found.locator("th").allInnerTexts(), ["Key", "to.name", "day", "id", HOSTILE, "Written"]);
  await press("Open cart-1");
  await see('"day": 1');
  await enter("Up to", "two");
  await see("has numbers and no string in its second field");
  await press("Drop");
  await enter("to confirm", "latest");
  await see("None yet.");
});

test("differences fold what is unchanged, and the first page shows the state of erasures", async () => {
  const fields = Object.fromEntries(Array.from({ length: 20 }, (_, at) => [`field-${at}`, at]));
  for (const last of [1, 2]) await put("carts", "long", JSON.stringify({ ...fields, last }));
  await open(page, "key?keyspace=carts&key=long");
  const newest = page.locator("pre", { has: page.locator("del") });
  await press("19 unchanged lines");
  await newest.getByText('"field-0"').waitFor();
  await api("POST", "keyspaces/carts/erase", '{"keys":["long"]}');
  await open(page, "cluster");
  await see("they may still be on disk");
  await cluster("starling", "keyspace", "drop", "carts", "--yes");
});

test("a topic without a key index shows its records, and no error", async () => {
  await api("PUT", "keyspaces/clicks", '{"topic":true,"key_index":false,"partitions":1}');
  const broker = await readFile(`${process.env.STARLING_CLUSTER_DIR}/node-1/kafka`, "utf8");
  execFileSync("kcat", ["-P", "-b", broker.trim(), "-t", "clicks", "-k", "home"], { input: HOSTILE });
  await open(page, "keyspace?name=clicks");
  for (const text of [HOSTILE, "Topic without a key index", "Retention"]) await see(text);
  assert.equal(await page.getByRole("alert").count(), 0);
  await follow("home");
  await see("This topic keeps only its log");
});

test("the first page shows each node's machine, and the last backup", async () => {
  await open(page, "cluster");
  await page.getByRole("row", { name: new RegExp(`${host} zone-1 \\d+\\.\\d+\\.\\d+ .*iB of .*iB .*B .*iB$`) }).waitFor();
  await see("Last backupNone");
  await cluster("starling", "backup", "create", `${process.env.STARLING_CLUSTER_DIR}/backups`, "-k", "sizes");
  await see(/Last backup, 1 of \d+ keyspaces\d+ s ago/);
});

test("long latencies are in seconds", async () => {
  await open(page, "cluster");
  const shown = await page.evaluate(`import("./format.js").then(({ latency }) => [1500, 999_000, 999_900, 2_000_000].map(latency))`);
  assert.deepEqual(shown, ["1.5 ms", "999 ms", "1 s", "2 s"]);
});

test("a ring of many places has no seams", async () => {
  for (let at = 0; at < 16; at++) await api("PUT", `keyspaces/many-${at}`);
  await open(page, "ring");
  assert.equal((await page.locator(".ring .c0.held").getAttribute("d"))?.match(/M/g)?.length, 1);
});

test("a killed node needs attention", async () => {
  await cluster("kill", "3");
  await open(page, "cluster");
  await see("starling ring replace 3");
  await cluster("restart", "3");
  await see("3 of 3");
});

test("the ring shows a node that joins", async () => {
  await open(page, "ring");
  await see("zone-3");
  await cluster("add");
  await page.getByRole("row", { name: /Node 4.*storing/ }).waitFor();
  assert.ok(await page.locator(".ring .c3.held").getAttribute("d"));
});

test("with TLS and rights, a user logs in and sees only what was granted", async () => {
  await put("default", "secret", "");
  await cluster("starling", "user", "add", "ann");
  await cluster("starling", "user", "grant", "ann", "orders", "read");
  const { token } = JSON.parse(await cluster("starling", "user", "token", "ann", "--json"));
  process.env.STARLING_NODE_ARGS = "--set access.enabled=true --set access.admins=cli --set http.tls=true";
  await cluster("restart", "1");
  await open(page, "keyspaces", "https");
  await enter("Password or token", "wrong");
  await see("Not accepted");
  await enter("Password or token", token);
  await page.getByRole("link", { name: "orders" }).waitFor();
  assert.equal(await page.locator("tbody tr").count(), 1);

  // All but the buttons that open a row.
  const buttons = () => page.locator("main").getByRole("button", { name: /^(?!Open )/ }).allTextContents();
  assert.deepEqual(await buttons(), []);
  await follow("orders");
  await see("Download");
  assert.deepEqual(await buttons(), ["Search", "Download"]);
  await follow("paused");
  await see("History");
  assert.deepEqual(await buttons(), ["Show", "Now"]);

  await Promise.all(["default", "orders"].map((name) => cluster("starling", "put", "-k", name, "secret", "")));
  const named = await page.evaluate(async (token) => {
    const get = async (/** @type {string} */ path) => (await fetch(`/v1/${path}`, { headers: { authorization: `Bearer ${token}` } })).text();
    return Promise.all(["hot", "ring/placement"].map(get));
  }, token);
  for (const text of named) assert.deepEqual([...new Set(text.match(/(?<="keyspace":")\w+/g))], ["orders"]);
  assert.equal(await page.evaluate(() => /** @type {PerformanceResourceTiming} */ (performance.getEntriesByType("navigation")[0]).nextHopProtocol), "h2");
  await open(page, "keyspace?name=default", "https");
  await see("Not allowed");
  await press("Log out");
  await page.getByLabel("Password or token").waitFor();
});
