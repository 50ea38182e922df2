// A node takes the schemas that Zod writes, and judges values as Zod does. The arguments are a node and two empty keyspaces.

import assert from "node:assert/strict";
import { BatchError, BreakingChange, Client, SchemaViolation } from "starling-client";
import { z } from "zod";

const Line = z.strictObject({ sku: z.string().regex(/^[A-Z]{2}-\d+$/).describe("The article"), count: z.int().min(1).lt(100).optional() });
const Card = z.object({ kind: z.literal("card"), digits: z.string().length(4) });
const Transfer = z.object({ kind: z.literal("transfer"), iban: z.string() });

/** For each field: its type, values that both accept, and values that both refuse. */
const AGREED = {
  number: [z.int(), [0, -5, 2 ** 53 - 1], [1.5, "1", null, 2 ** 53]],
  state: [z.enum(["placed", "paid"]), ["paid"], ["PAID", 1]],
  lines: [z.array(Line).max(2), [[], [{ sku: "AB-1", count: 99 }]], [{}, [{}], [{ sku: "ab-1" }], [{ sku: "AB-1\n" }], [{ sku: "AB-١" }], [{ sku: "AB-1", size: 1 }], Array(3).fill({ sku: "AB-1" })]],
  gift: [Line.nullable(), [null, { sku: "AB-1" }], [{ sku: "AB-1", count: 0 }, { sku: "AB-1", count: 100 }]],
  note: [z.string().max(3).nullish(), [null, "", "äöü", "😀😀😀"], ["four", 1]],
  urgent: [z.boolean(), [true], [1, null]],
  weight: [z.number().positive().max(30.5), [30.5, 1e-9], [0, 30.51]],
  step: [z.number().multipleOf(0.01), [0.5, 0.07, 19.99], [0.125]],
  level: [z.literal([1, 2, "top"]), [2, "top"], [3, "1"]],
  reference: [z.union([z.int(), z.string()]), [1, "one"], [null, 1.5]],
  payment: [z.discriminatedUnion("kind", [Card, Transfer]), [{ kind: "card", digits: "1234" }, { kind: "transfer", iban: "NO93" }], [{ kind: "card", iban: "NO93" }, { kind: "cash" }, {}]],
  both: [z.intersection(z.object({ a: z.int() }), z.object({ b: z.int() })), [{ a: 1, b: 2 }], [{ a: 1 }]],
  totals: [z.record(z.string().regex(/^[a-z]+$/), z.int()), [{}, { a: 1 }], [{ a: "b" }, { A: 1 }, []]],
  byState: [z.record(z.enum(["placed", "paid"]), z.int()), [{ placed: 1, paid: 2 }], [{ paid: 1 }, { placed: 1, paid: 2, lost: 3 }]],
  place: [z.tuple([z.number(), z.number()]), [[1, 2.5]], [[1], [1, 2, 3], [1, "b"]]],
  path: [z.string().startsWith("a.").endsWith("/z"), ["a.b/z"], ["ab/z", "a.b"]],
  label: [z.templateLiteral(["v", z.int()]), ["v1"], ["v", "1"]],
  extra: [z.unknown(), [null, { a: [1] }], []],
  email: [z.email(), ["ann@example.com", "a.b+c@mail.example.org"], ["ann", "ann@example", ".ann@example.com", "a..b@example.com"]],
  id: [z.uuid(), ["123e4567-e89b-42d3-a456-426614174000"], ["123", "123e4567-e89b-02d3-a456-426614174000"]],
  ulid: [z.ulid(), ["01ARZ3NDEKTSV4RRFFQ69G5FAV"], ["01"]],
  day: [z.iso.date(), ["2024-02-29"], ["2026-02-29", "soon"]],
  time: [z.iso.time(), ["10:00:00"], ["25:00:00"]],
  placed: [z.iso.datetime({ offset: true }), ["2026-02-28T10:00:00.123Z", "2026-02-28T10:00:00+01:00"], ["2026-02-28T10:00:00", 1]],
  within: [z.iso.duration(), ["PT5M", "P1W"], ["5m", "P"]],
  address: [z.ipv4(), ["192.0.2.1"], ["192.0.2.256"]],
  host: [z.hostname(), ["example.com"], ["a b"]],
  phone: [z.e164(), ["+4712345678"], ["4712345678"]],
  photo: [z.base64(), ["", "YQ=="], ["Y"]],
  price: [z.string().regex(/^\d+\.\d{2}$/), ["19.99"], ["19.9", 19.99]],
  link: [z.url(), ["https://example.com/a"], ["example", 1]],
  even: [z.int().refine((it) => it % 2 === 0), [2], ["2"]],
};
/** What Zod's schema does not say, or says only as a format that a node checks leniently. */
const ONLY_THE_NODE_ACCEPTS = [["link", "https://"], ["even", 1]];

const Order = z.object(Object.fromEntries(Object.entries(AGREED).map(([name, [type]]) => [name, type.optional()])));
const cases = [
  ...Object.entries(AGREED).flatMap(([name, [, good, bad]]) => [...good.map((it) => [name, it, true, true]), ...bad.map((it) => [name, it, false, false])]),
  ...ONLY_THE_NODE_ACCEPTS.map(([name, it]) => [name, it, false, true]),
];

/** Returns the cases in which Zod or the node does not judge as expected. */
async function surprises(keyspace, expected) {
  const values = expected.map(([name, it]) => ({ [name]: it }));
  const failure = await keyspace.batch(values.map((value, at) => ({ action: "put", key: String(at), value }))).catch((error) => error);
  assert.ok(failure instanceof BatchError && failure.results.every((it) => it.stamp || it instanceof SchemaViolation), failure);
  const found = expected.map(([name, it], at) => [name, it, Order.safeParse(values[at]).success, "stamp" in failure.results[at]]);
  return found.filter(([, , isValid, isStored], at) => isValid !== expected[at][2] || isStored !== expected[at][3]);
}

const [url, ...names] = process.argv.slice(2);
const client = new Client(url);
const [outputs, inputs] = names.map((name) => client.keyspace(name));

await assert.rejects(outputs.setSchema(Order), /z\.toJSONSchema/);
assert.deepEqual((await outputs.setSchema(z.toJSONSchema(Order))).schema, z.toJSONSchema(Order));
await inputs.setSchema(z.toJSONSchema(Order, { io: "input", reused: "ref" }));
// Zod drops an unknown field, so its output never has one.
assert.deepEqual(await surprises(outputs, [...cases, ["unknown", 1, true, false]]), []);
assert.deepEqual(await surprises(inputs, [...cases, ["unknown", 1, true, true]]), []);

const { fields } = await outputs.setSchema(z.toJSONSchema(Order.extend({ paper: Line.optional() })));
assert.equal(fields.find((it) => it.name === "paper.sku").description, "The article");
await assert.rejects(outputs.setSchema(z.toJSONSchema(Order.extend({ paper: Line }))), BreakingChange);
await assert.rejects(outputs.put("8", { gift: { sku: "AB-1", count: 0 } }), { name: "SchemaViolation", field: "gift.count", rule: "minimum" });
