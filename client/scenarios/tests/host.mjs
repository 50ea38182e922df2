// Joins bridge.mjs to standard input and output: in this process, or with the argument "browser" in a page of another origin.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import * as starling from "starling-client";
import { serve } from "./bridge.mjs";

const lines = () => createInterface({ input: process.stdin });

if (process.argv[2] === "browser") {
  const files = createServer(async ({ url }, answer) => {
    if (!/^[\w/-]+\.m?js$/.test(url)) return answer.writeHead(200, { "content-type": "text/html" }).end();
    answer.writeHead(200, { "content-type": "text/javascript" }).end(await readFile(`.${url}`));
  });
  await once(files.listen(0, "127.0.0.1"), "listening");
  const browser = await (await import("playwright-core")).chromium.launch({ executablePath: "/usr/bin/chromium" });
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${files.address().port}`);
  await page.exposeFunction("answer", (line) => console.log(line));
  await page.evaluate(async () => {
    const [bridge, starling] = [await import("/tests/bridge.mjs"), await import("/node_modules/starling-client/dist/index.js")];
    window.take = bridge.serve(starling, (message) => window.answer(JSON.stringify(message)));
  });
  for await (const line of lines()) await page.evaluate((line) => void window.take(JSON.parse(line)), line);
  await browser.close();
} else {
  const take = serve(starling, (message) => console.log(JSON.stringify(message)));
  for await (const line of lines()) take(JSON.parse(line));
}
process.exit();
