// Prints the changes of a keyspace as the TypeScript client yields them, in the JSON lines of HTTP's stream.
//
// It is run with `--eval`. Its arguments are the keyspace and the addresses of the nodes.

import { Client } from "starling-client";

/** @param {object} line */
const print = (line) => console.log(JSON.stringify(line));
/** @param {Uint8Array} data */
const encoded = (data) => ({ base64: Buffer.from(data).toString("base64") });

const [keyspace, ...addresses] = process.argv.slice(1);
const changes = new Client(addresses, { discover: false })
  .keyspace(keyspace)
  .changes({ follow: false, onGap: ({ partition }) => print({ gap: { partition } }) });
for await (const { partition, offset, keyBytes, action, value } of changes) {
  print({ partition, offset, key: encoded(keyBytes), action, payload: encoded(value) });
}
print({ end: true });
