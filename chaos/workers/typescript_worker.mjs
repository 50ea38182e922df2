// Makes the calls that `starling-chaos clients` asks for, with the TypeScript client.
//
// Each line of input is one call, and each line of output says how one has ended: see chaos/src/real/workers/worker.rs.
// Except in the calls about jobs and transactions, use only what release 1b5acac8 offers: the released client has to run this program too.

import { createInterface } from "node:readline";
import { Client, Conflict, Rejected, StarlingError } from "starling-client";

const JOB_WAIT_MS = 200;

/** @typedef {{ keyspace: string, key: string }} Place */

/** @param {import("starling-client").Row} row */
const version = ({ stamp, action, text }) => ({ stamp, action, value: text });

/** One client, with one call at a time. Each method is a call. */
class Session {
  /** @type {Client | undefined} */
  #opened;
  /** @type {{ member: import("starling-client").Member, changes: AsyncIterator<import("starling-client").Change> } | undefined} */
  #membership;
  /** @type {import("starling-client").Queue | undefined} */
  #queue;
  /** @type {import("starling-client").Job | undefined} */
  #job;

  get #client() {
    if (!this.#opened) throw new Error("the session is not open");
    return this.#opened;
  }

  /** @param {{ addresses: string[] }} call */
  open({ addresses }) {
    this.#opened = new Client(addresses, { discover: false });
  }

  /** @param {Place & { value: string, if_absent?: boolean, if_version?: string }} call */
  put({ keyspace, key, value, if_absent: ifAbsent, if_version: ifVersion }) {
    return this.#client.keyspace(keyspace).put(key, value, { ifAbsent, ifVersion });
  }

  /** @param {Place} call */
  delete({ keyspace, key }) {
    return this.#client.keyspace(keyspace).delete(key);
  }

  /** @param {Place & { values: string[], if_revision?: number }} call */
  append({ keyspace, key, values, if_revision: ifRevision }) {
    return this.#client.keyspace(keyspace).append(key, values, { ifRevision });
  }

  /** @param {Place & { amount: number }} call */
  async update({ keyspace, key, amount }) {
    return (await this.#client.keyspace(keyspace).update(key, { add: { count: amount }, min: { count: 0 } })).text;
  }

  /** @param {Place} call */
  async erase({ keyspace, key }) {
    await this.#client.keyspace(keyspace).erase(key);
  }

  /** @param {Place} call */
  async get({ keyspace, key }) {
    const row = await this.#client.keyspace(keyspace).get(key);
    return row && version(row);
  }

  /** @param {Place} call */
  async history({ keyspace, key }) {
    const versions = [];
    for await (const row of this.#client.keyspace(keyspace).history(key)) versions.push(version(row));
    return versions;
  }

  /** @param {{ keyspace: string }} call */
  async create({ keyspace }) {
    await this.#client.createKeyspace(keyspace);
  }

  /** @param {{ keyspace: string }} call */
  async drop({ keyspace }) {
    await this.#client.dropKeyspace(keyspace);
  }

  /** @param {{ keyspace: string, group: string }} call */
  async receive({ keyspace, group }) {
    if (!this.#membership) {
      const member = this.#client.keyspace(keyspace).group(group);
      this.#membership = { member, changes: member[Symbol.asyncIterator]() };
    }
    try {
      return (await this.#membership.changes.next()).value.offset;
    } catch (error) {
      // An error ends the member's loop, so the next call needs a new member.
      await this.leave();
      throw error;
    }
  }

  async commit() {
    if (!this.#membership) throw new Error("nothing was received");
    await this.#membership.member.commit();
  }

  async leave() {
    const changes = this.#membership?.changes;
    this.#membership = undefined;
    await changes?.return?.();
  }

  /** @param {{ keyspace: string, queue: string }} call */
  async take({ keyspace, queue }) {
    this.#queue ??= this.#client.keyspace(keyspace).queue(queue);
    [this.#job] = await this.#queue.receive({ wait: JOB_WAIT_MS });
    return this.#job?.offset;
  }

  async retry() {
    if (!this.#job) throw new Error("no job was taken");
    await this.#job.retry("it has failed");
  }

  async acknowledge() {
    if (!this.#job) throw new Error("no job was taken");
    await this.#job.acknowledge();
  }

  /** @param {{ steps: (Place & { patch: string | null })[] }} call */
  async transact({ steps }) {
    const results = await this.#client.transaction(
      steps.map(({ patch, ...place }) =>
        patch === null ? /** @type {const} */ ({ action: "read", ...place }) : /** @type {const} */ ({ action: "update", ...place, merge: JSON.parse(patch), add: { n: 1 } }),
      ),
    );
    return results.map((it) => it?.text ?? null);
  }
}

/**
 * @param {Session} session
 * @param {string} call
 * @param {object} parameters
 */
async function outcome(session, call, parameters) {
  try {
    return { outcome: "done", result: await Reflect.get(session, call).call(session, parameters) };
  } catch (error) {
    if (error instanceof Conflict) return { outcome: "conflict", result: error.newest };
    if (error instanceof Rejected) return { outcome: "rejected" };
    if (error instanceof StarlingError) return { outcome: error.kind };
    return { outcome: "crash", result: error instanceof Error ? error.stack : String(error) };
  }
}

/** @type {Map<number, Session>} */
const sessions = new Map();
for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  const session = sessions.get(request.session) ?? new Session();
  sessions.set(request.session, session);
  void outcome(session, request.call, request.arguments).then((ended) => console.log(JSON.stringify({ id: request.id, ...ended })));
}
// The harness has gone. Members of groups would keep the process alive.
process.exit(0);
