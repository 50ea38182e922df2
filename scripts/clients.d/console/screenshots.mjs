// Saves each view in light, in dark and on a narrow screen, with the demo's earthquakes and some load.

import { setTimeout as pause } from "node:timers/promises";
import { api, browser, cluster, open, put, root } from "./support.mjs";

/** How long the load runs first, so that the charts have something to show. */
const WARM_UP_MS = 54_000;
const QUAKE = {
  type: "object",
  properties: {
    id: { type: "string", description: "The network's code, followed by its own number for the quake" },
    net: { type: "string", description: "The network that has reported it" },
    time: { type: "integer", description: "When it began, in milliseconds since 1970" },
    updated: { type: "integer" },
    mag: { type: ["number", "null"], maximum: 10, description: "The magnitude. The scale depends on the network and on the strength of the quake, so the magnitudes of small quakes from different networks cannot be compared exactly" },
    place: { type: "string", description: "The distance and direction from a town" },
    status: { enum: ["automatic", "reviewed"], description: "Whether a person has checked it" },
    lon: { type: "number" },
    lat: { type: "number" },
    depth_km: { type: "number", description: "Negative above sea level" },
  },
  required: ["mag", "place"],
};

for (const keyspace of ["quakes", "orders"]) await api("PUT", `keyspaces/${keyspace}`);
await api("PUT", "keyspaces/quakes/schema", JSON.stringify({ schema: QUAKE, owner: "Seismology <quakes@example.com>" }));
const imported = cluster("starling", "import", "--rate", "30", "-k", "quakes", "--key", "id", `${root}/scripts/data/earthquakes.jsonl`);
await api("POST", "groups/billing/reset?keyspace=orders&to=earliest");
await api("POST", "groups/maps/reset?keyspace=quakes&to=latest");

let isRunning = true;
const hosts = (await cluster("status")).match(/(?<=^node \d+ at )[\d.:]+(?=:)/gm) ?? [];
const load = hosts.map(async (host, at) => {
  for (let round = 0; isRunning; round++) {
    const key = `order/${Math.floor(1 / (Math.random() ** 1.5 + 0.01))}`;
    const body = JSON.stringify({ state: ["placed", "paid", "shipped"][round % 3], items: 1 + (round % 2), currency: "EUR" });
    const url = `http://${host}/v1/keyspaces/orders/keys/${encodeURIComponent(key)}`;
    await (await fetch(url, round % 4 ? {} : { method: "PUT", body })).text();
    await pause(8 + 5 * at + 5 * Math.sin(Date.now() / 5000 + at));
  }
});
await put("orders", "order/1", "{}");
await api("PUT", "keyspaces/orders/indexes/by-state", '{"field":"state"}');
await api("PUT", "keyspaces/quakes/indexes/by-network", '{"fields":["net","mag"]}');
await put("orders", "order/0", "{}");
await api("POST", "keyspaces/orders/erase", '{"keys":["order/0"]}');
for (const keyspace of ["accounts", "transfers"]) await api("PUT", `keyspaces/${keyspace}`, '{"conditional_only":true}');
const transfer = [
  { action: "update", keyspace: "accounts", key: "7", add: { balance: 100 } },
  { action: "put", keyspace: "transfers", key: "2026/41", json: { to: "7", amount: 100 } },
];
await api("POST", "transaction", JSON.stringify({ steps: transfer }));
await api("PUT", "keyspaces/ledger", '{"conditional_only":true}');
for (const amounts of [[100], [-40, -2]]) {
  await api("POST", "keyspaces/ledger/append", JSON.stringify({ key: "account/7", events: amounts.map((amount) => ({ json: { amount }, headers: [["type", "booked"]] })) }));
}
for (const method of ["PUT", "DELETE"]) await api(method, "keyspaces/scratch");
await cluster("starling", "backup", "create", `${process.env.STARLING_CLUSTER_DIR}/backups`);

/** A worker for the stronger quakes. Some of its jobs die, some wait for a retry, and some run for long. */
async function alert() {
  const path = "keyspaces/quakes/queues/alerts";
  await api("PUT", path, JSON.stringify({ filter: { min: { mag: 1 } } }));
  /** @param {{key: string, receipt: string, offset: number}} job */
  const verdictOn = ({ key, receipt, offset }) => {
    if (offset % 31 === 0) return { receipt, verdict: "retry", error: "HTTPError: 503 Service Unavailable", delay_ms: 600_000 };
    if (offset % 37 === 0) return { receipt, verdict: "extend", lease_ms: 600_000 };
    if (offset % 9 !== 0) return { receipt, verdict: "ack" };
    return { receipt, verdict: "give_up", error: offset % 2 ? `KeyError: no region for quake ${key.slice(2)}` : "ValueError: the depth is negative" };
  };
  while (isRunning) {
    const { jobs } = JSON.parse(await api("POST", `${path}/receive?max=20&wait_ms=500`));
    if (jobs.length > 0) await api("POST", `${path}/settle`, JSON.stringify({ verdicts: jobs.map(verdictOn) }));
  }
}
load.push(alert());
for (const [at, due] of ["10m", "2h", "1d", "30d"].entries()) {
  await api("PUT", `keyspaces/quakes/keys?key=review/${at + 1}&due=${due}`, JSON.stringify({ mag: 4 + at, place: "Review the magnitude" }));
}
const watcher = await browser.newPage({ viewport: { width: 1280, height: 1080 } });
await pause(WARM_UP_MS / 3);
await open(watcher, "queue?keyspace=quakes&name=alerts");
await pause((2 * WARM_UP_MS) / 3);
await watcher.screenshot({ path: `${process.argv[2]}/queue-rates.png` });

const views = ["cluster", "ring", "keyspaces", "keyspace?name=orders", "key?keyspace=orders&key=order/1", "changes?keyspace=orders&from=5s", "groups", "group?name=billing", "queues"];
for (const look of ["light", "dark", "narrow"]) {
  const viewport = look === "narrow" ? { width: 390, height: 1000 } : { width: 1280, height: 1080 };
  const page = await browser.newPage({ viewport, colorScheme: look === "dark" ? "dark" : "light" });
  for (const view of views) {
    await open(page, view);
    await page.locator("table, pre").first().waitFor();
    await page.waitForFunction(() => !document.body.textContent?.includes("Loading…"));
    await page.screenshot({ path: `${process.argv[2]}/${view.split("?")[0]}-${look}.png` });
  }
  await open(page, "keyspace?name=quakes&index=by-network&value=uw&from=0.2&descending=true");
  await page.locator(".opener").nth(1).click();
  await page.screenshot({ path: `${process.argv[2]}/records-${look}.png`, fullPage: true });
  await page.getByRole("link", { name: "maps" }).waitFor();
  await page.evaluate(() => scrollTo(0, 0));
  await page.screenshot({ path: `${process.argv[2]}/schema-${look}.png` });
  await api("PATCH", "keyspaces/quakes/keys/uw61345682?add=mag=0.01");
  await open(page, "key?keyspace=quakes&key=uw61345682");
  await page.locator("del").first().waitFor();
  await page.screenshot({ path: `${process.argv[2]}/differences-${look}.png` });
  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByRole("textbox", { name: "Value" }).fill('{"mag": 31, "place": "37km NNE of Amboy, Washington"}');
  await page.getByRole("button", { name: "Put the value" }).click();
  await page.getByRole("alert").waitFor();
  await page.screenshot({ path: `${process.argv[2]}/violation-${look}.png` });
  await open(page, "key?keyspace=ledger&key=account/7");
  await page.locator(".append").first().waitFor();
  await page.screenshot({ path: `${process.argv[2]}/events-${look}.png` });
  await open(page, "queue?keyspace=quakes&name=alerts");
  await page.locator("summary").first().click();
  await page.locator("details .opener").first().click();
  await page.screenshot({ path: `${process.argv[2]}/queue-${look}.png`, fullPage: true });
  const jobs = page.locator("section", { has: page.getByRole("heading", { name: "Jobs", exact: true }) });
  for (const [tab, column] of [["Running", "Lease ends"], ["Due later", "Due"]]) {
    await jobs.getByRole("button", { name: tab }).click();
    await jobs.getByRole("columnheader", { name: column, exact: true }).waitFor();
    await jobs.screenshot({ path: `${process.argv[2]}/jobs-${tab.split(" ")[0].toLowerCase()}-${look}.png` });
  }
  await open(page, "key?keyspace=accounts&key=7");
  await page.getByRole("link", { name: "starling.transaction:" }).first().click();
  await page.getByText("2 events").waitFor();
  await page.screenshot({ path: `${process.argv[2]}/transaction-${look}.png` });
  await open(page, "keyspaces");
  await page.getByRole("button", { name: "New keyspace" }).click();
  await page.screenshot({ path: `${process.argv[2]}/create-${look}.png` });
}
isRunning = false;
await Promise.all([imported, ...load]);
await browser.close();
