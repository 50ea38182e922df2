// Does the jobs of compare.py with the client for TypeScript, or with bare fetch at the same node.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { Client } from "starling-client";

const VALUE = "x".repeat(256);
const client = new Client(process.argv[2]);
const table = client.keyspace();

/** @param {string} path @param {RequestInit} [options] */
async function bare(path, options) {
  const response = await fetch(`${client.nodes[0]}/v1/keyspaces/${path}`, options);
  assert.ok(response.ok);
  return response;
}

/** @type {Record<string, (at: number) => Promise<unknown>>} */
const requests = {
  "client get": async () => (await table.get("0"))?.text,
  "client put": (at) => table.put(String(at), VALUE),
  "bare get": async () => (await bare("default/keys/0")).text(),
  "bare put": async (at) => (await bare(`default/keys/${at}`, { method: "PUT", body: VALUE })).text(),
};

/** @param {(at: number) => Promise<unknown>} request @param {number} seconds */
async function rate(request, seconds) {
  const began = performance.now();
  let count = 0;
  do await request(++count);
  while (performance.now() - began < 1000 * seconds);
  return (1000 * count) / (performance.now() - began);
}

/** @param {string} way @param {number} expected */
async function changes(way, expected) {
  const [began, memory] = [performance.now(), /** @type {number[]} */ ([])];
  let [count, rest] = [0, ""];
  const take = (/** @type {unknown} */ value) => {
    if (value && [Math.floor(expected / 10), expected].includes(++count)) memory.push(process.memoryUsage.rss() / 1024);
  };
  if (way === "client") {
    for await (const change of client.keyspace("many").changes({ follow: false })) take(change.text);
  } else {
    for await (const text of (await bare("many/changes?follow=false")).body?.pipeThrough(new TextDecoderStream()) ?? []) {
      const lines = (rest + text).split("\n");
      rest = lines.pop() ?? "";
      for (const line of lines) take(JSON.parse(line).payload);
    }
  }
  assert.equal(count, expected);
  return { rate: (1000 * count) / (performance.now() - began), memory };
}

for await (const job of createInterface({ input: process.stdin })) {
  const [way, kind, amount] = job.split(" ");
  const answer = kind === "node" ? client.nodes[0] : kind === "changes" ? changes(way, Number(amount)) : rate(requests[`${way} ${kind}`], Number(amount));
  console.log(JSON.stringify(await answer));
}
