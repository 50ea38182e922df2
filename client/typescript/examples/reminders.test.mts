// A test with a real node: node --test reminders.test.mts. With vitest, import `test`, `afterEach` and `afterAll` from there.

import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";

import { startNode } from "starling-client/testing";

const DAY = 24 * 60 * 60 * 1000;

const node = await startNode();
afterEach(() => node.reset());
after(() => node.stop());

test("a reminder comes after a day", async () => {
  const reminders = await node.client.createKeyspace("reminders");
  await reminders.put("order/1", { to: "ada@example.com" }, { due: DAY });
  assert.deepEqual(await reminders.queue("remind").receive(), []);

  await node.advance(DAY);
  const [job] = await reminders.queue("remind").receive({ wait: 10_000 });
  assert.deepEqual(job.json(), { to: "ada@example.com" });
  await job.acknowledge();
});
