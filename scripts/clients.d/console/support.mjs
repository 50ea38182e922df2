// The cluster that `check` has started, and a browser.

import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

export const root = String(process.env.STARLING_ROOT);
export const host = readFileSync(`${process.env.STARLING_CLUSTER_DIR}/node-1/address`, "utf8").trim();
export const browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });

/** Runs `scripts/cluster`. @param {string[]} words */
export const cluster = async (...words) => (await promisify(execFile)(`${root}/scripts/cluster`, words)).stdout;

/** @param {string} method @param {string} path @param {string} [body] */
export async function api(method, path, body) {
  const response = await fetch(`http://${host}/v1/${path}`, { method, body });
  const text = await response.text();
  if (!response.ok) throw new Error(`${method} ${path}: ${text}`);
  return text;
}

/** @param {string} keyspace @param {string} key @param {string} value */
export const put = (keyspace, key, value) => api("PUT", `keyspaces/${keyspace}/keys?key=${encodeURIComponent(key)}`, value);

/** Opens a view, as its address does in a new tab. @param {import("playwright-core").Page} page @param {string} view */
export async function open(page, view, scheme = "http") {
  await page.goto("about:blank");
  await page.goto(`${scheme}://${host}/console/#/${view}`);
}
