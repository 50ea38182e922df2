/// <reference types="node" />
// A real node for an application's tests, with any test runner in Node.js. Import it from "starling-client/testing".

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, openSync, rmSync } from "node:fs";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { Client } from "./client.js";

const START_MS = 60_000;
const DATA_FORMAT = "6";
const OPTIONS = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--set", "kafka.enabled=false", "--set", "clock.movable=true"];

/** A running node. Start one for all tests of a file, and `reset` it after each test. */
export interface TestNode extends AsyncDisposable {
  readonly url: string;
  /** A client of the node. */
  readonly client: Client;
  /** The node's time. Compute due times and other times for the node from this. */
  now(): Promise<Date>;
  /** Moves the node's clock forward for good, as if this many milliseconds had passed: values fall due and expire, and leases end. */
  advance(milliseconds: number): Promise<void>;
  /** Drops the keyspaces that were created since the node started. */
  reset(): Promise<void>;
  /** Stops the node, and deletes its data. */
  stop(): Promise<void>;
}

/**
 * Starts a node with a new, temporary data folder. Runs the program named by STARLING_BIN, or else that of the package
 * `starling-server`, or `starling` on the PATH.
 */
export async function startNode(): Promise<TestNode> {
  const program = findProgram();
  const folder = await mkdtemp(join(tmpdir(), "starling-"));
  const data = join(folder, "data");
  const log = join(folder, "log");
  // The developer's settings may point to a real cluster, or hide the log lines that this function waits for.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(STARLING_|RUST_LOG)/.test(name)));
  const output = openSync(log, "w");
  const child = spawn(program, ["node", "--data-dir", data, ...OPTIONS], { env, stdio: ["ignore", output, output] });
  closeSync(output);
  // A test that forgets to stop the node must neither hang nor leave the node behind.
  const abandon = (): void => {
    child.kill("SIGKILL");
    rmSync(folder, { recursive: true, force: true, maxRetries: 3 });
  };
  child.unref();
  process.on("exit", abandon);
  const stop = async (): Promise<void> => {
    process.off("exit", abandon);
    child.ref();
    if (child.kill("SIGKILL")) await once(child, "exit");
    await rm(folder, { recursive: true, force: true });
  };
  try {
    const { address, url } = await listening(child, log);
    const wait = ["status", "--wait-complete", "--wait-format", DATA_FORMAT, "--timeout", `${START_MS}ms`];
    await promisify(execFile)(program, ["--connect", address, "--tls", join(data, "tls"), ...wait], { env });
    return await connect(url, stop);
  } catch (error) {
    await stop();
    throw error;
  }
}

function findProgram(): string {
  if (process.env.STARLING_BIN) return process.env.STARLING_BIN;
  // A package manager may not let this package see the application's other dependencies.
  for (const from of [import.meta.url, join(process.cwd(), "package.json")]) {
    try {
      return createRequire(from).resolve("starling-server/bin/starling");
    } catch {
      continue;
    }
  }
  return "starling";
}

/** Waits until the node's log names its addresses. */
async function listening(child: ChildProcess, log: string): Promise<{ address: string; url: string }> {
  await once(child, "spawn").catch((cause: unknown) => {
    throw new Error("cannot run the program `starling`: install the package starling-server, put the program on the PATH, or name it in STARLING_BIN", { cause });
  });
  for (const deadline = performance.now() + START_MS; ; await sleep(20)) {
    const text = await readFile(log, "utf8");
    const address = /listening on (\S+)\n/.exec(text)?.[1];
    const http = /HTTP is served.*?(127\.0\.0\.1:\d+)/.exec(text)?.[1];
    if (address && http) return { address, url: `http://${http}` };
    if (child.exitCode !== null || child.signalCode !== null || deadline < performance.now()) throw new Error(`the node did not start:\n${text}`);
  }
}

async function connect(url: string, stopNode: () => Promise<void>): Promise<TestNode> {
  const client = new Client(url);
  const names = async (): Promise<string[]> => Object.keys(await client.keyspaces());
  const initial = await names();
  const clock = async (body?: object): Promise<{ ahead_ms: number; time: string }> => {
    const response = await fetch(`${url}/v1/clock`, body && { method: "PUT", body: JSON.stringify(body) });
    const answer = await response.json();
    if (!response.ok) throw new Error(`cannot use the clock of the node: ${answer.detail}`);
    return answer;
  };
  return {
    url,
    client,
    now: async () => new Date((await clock()).time),
    async advance(milliseconds) {
      await clock({ ahead_ms: (await clock()).ahead_ms + Math.ceil(milliseconds) });
    },
    async reset() {
      for (const name of (await names()).filter((it) => !initial.includes(it))) {
        await client.protectKeyspace(name, false);
        await client.dropKeyspace(name);
      }
    },
    stop: stopNode,
    [Symbol.asyncDispose]: stopNode,
  };
}
