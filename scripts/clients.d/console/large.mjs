// Times each view with 1,000 keyspaces, a million keys and 10,000 events a second, and saves it as a picture.

import { execFile } from "node:child_process";
import { setTimeout as pause } from "node:timers/promises";
import { promisify } from "node:util";
import { api, browser, host, open, root } from "./support.mjs";

const [KEYSPACES, KEYS, RATE] = [1000, 1_000_000, 10_000];
/** The keyspace that the load generator fills. */
const FULL = "bench-interval";
/** How long each view stays open, to see what its refreshes cost. */
const WATCH_MS = 4000;
const VIEWS = [
  "cluster",
  "ring",
  "keyspaces",
  `keyspace?name=${FULL}`,
  `keyspace?name=${FULL}&prefix=00000000007777`,
  `key?keyspace=${FULL}&key=0000000000777777`,
  `changes?keyspace=${FULL}`,
  `changes?keyspace=${FULL}&from=5s`,
  "groups",
  "group?name=billing",
];

/** @param {string} words */
function load(words) {
  const program = process.env.STARLING_BENCH ?? `${root}/target/release/starling-bench`;
  const all = `load --connect ${host} --durability interval --key-count ${KEYS} --warm-up 0 ${words}`;
  return promisify(execFile)(program, [...all.split(" "), "--tls", `${process.env.STARLING_CLUSTER_DIR}/tls`]);
}

// A load of gets writes all keys first.
await load("--workload get --clients 256 --seconds 1");
for (let at = JSON.parse(await api("GET", "keyspaces")).keyspaces.length; at < KEYSPACES; at++) await api("PUT", `keyspaces/tenant-${at}`);
await api("POST", `groups/billing/reset?keyspace=${FULL}&to=earliest`);
const puts = load(`--rate ${RATE} --seconds ${10 + VIEWS.length * (2 + WATCH_MS / 1000)}`);
await pause(5000);

const page = await browser.newPage({ viewport: { width: 1280, height: 1080 } });
await page.addInitScript(() => {
  const note = (/** @type {PerformanceEntry} */ task) => performance.measure("long", { start: task.startTime, duration: task.duration });
  new PerformanceObserver((tasks) => tasks.getEntries().forEach(note)).observe({ type: "longtask" });
});
console.log("| view | shown after, ms | slowest request, ms | longest task of the page, ms |\n|---|---:|---:|---:|");
for (const [at, view] of VIEWS.entries()) {
  await open(page, view);
  const shown = await page.waitForFunction(() => document.querySelector("table, pre, [role=alert]") && !document.body.textContent?.includes("Loading…") && performance.now());
  await pause(WATCH_MS);
  const longest = await page.evaluate(() => {
    const requests = performance.getEntriesByType("resource").filter(({ name }) => /\/v1\/(?!.*\/changes\?)/.test(name));
    return [requests, performance.getEntriesByName("long")].map((all) => Math.max(0, ...all.map((it) => it.duration)));
  });
  const problems = await page.getByRole("alert").allTextContents();
  if (problems.length) process.exitCode = 1;
  console.log(`| ${view} | ${[Number(await shown.jsonValue()), ...longest].map(Math.round).join(" | ")} |`, ...problems);
  await page.screenshot({ path: `${process.argv[2]}/${at}-${view.split("?")[0]}.png` });
}
await browser.close();
console.log((await puts).stdout);
