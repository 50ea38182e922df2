// Reads, changes, checks and infers the schema of a keyspace.

import { type RequestOptions, named } from "./call.js";
import type { Cluster } from "./cluster.js";
import { checkOptions } from "./encoding.js";
import { stringify } from "./numbers.js";
import { type Misfit, type MisfitFields, misfitOf } from "./rows.js";

/** A JSON Schema, such as `z.toJSONSchema(Order)` returns. */
export type Schema = object | boolean;

/** A field that a schema describes. The `name` of a nested field is a path, such as "items[].sku". */
export interface SchemaField {
  name: string;
  type: string;
  required: boolean;
  nullable: boolean;
  description?: string;
}

/** One change of a keyspace's schema. `removed` means that it left the keyspace without a schema. */
export interface SchemaVersion {
  version: number;
  created: Date;
  forced: boolean;
  removed: boolean;
}

/** The owner of a keyspace, and one version of its JSON Schema. */
export interface Contract {
  owner?: string;
  /** 0 if the keyspace never had a schema. */
  version: number;
  schema?: Record<string, unknown> | boolean;
  fields: SchemaField[];
  /** Oldest first. */
  versions: SchemaVersion[];
}

/** The contract after `setSchema`. */
export interface ContractAltered extends Contract {
  changed: boolean;
  /** The ids of the nodes that may not enforce it yet. */
  unconfirmed: number[];
}

/** A proposed schema. `values` counts the values that were read, and `notJson` those that were not JSON. */
export interface Inferred {
  schema: Record<string, unknown>;
  values: number;
  notJson: number;
}

export interface SetSchemaOptions extends RequestOptions {
  /** Whom to ask about the keyspace. By default the owner stays, and "" removes it. */
  owner?: string;
  /** Sets the schema even if it breaks readers or writers, and does not look at the stored values. */
  force?: boolean;
  /** Whether the stored values must fit, which takes a scan of the keyspace. Default: true. */
  check?: boolean;
}

/** A contract as a node sends it. */
interface ContractFields {
  owner: string | null;
  version: number;
  schema: Required<Contract>["schema"] | null;
  fields: (Omit<SchemaField, "description"> & { description: string | null })[];
  versions: (Omit<SchemaVersion, "created"> & { created: string })[];
}

const OPTIONS = ["owner", "force", "check", "timeout", "signal"];

/** JSON Schema ignores unknown keywords. So a Zod type, or options in the wrong place, would pass for a schema that allows nearly everything. */
function checkedSchema(schema: Schema | undefined): Schema | undefined {
  if (schema === undefined || schema === null) return undefined;
  if (typeof schema === "boolean") return schema;
  const prototype = Object.getPrototypeOf(schema);
  if (prototype && Object.getPrototypeOf(prototype)) throw new TypeError("expected a JSON Schema as a plain object: for a Zod type, pass z.toJSONSchema(type)");
  const names = Object.keys(schema);
  if (names.length > 0 && names.every((it) => OPTIONS.includes(it))) throw new TypeError("expected a schema before the options: without one, pass undefined");
  return schema;
}

function contractOf({ owner, version, schema, fields, versions }: ContractFields): Contract {
  return {
    owner: owner ?? undefined,
    version,
    schema: schema ?? undefined,
    fields: fields.map((it) => ({ ...it, description: it.description ?? undefined })),
    versions: versions.map((it) => ({ ...it, created: new Date(it.created) })),
  };
}

export async function read(cluster: Cluster, keyspace: string, { version, ...rest }: { version?: number } & RequestOptions): Promise<Contract> {
  checkOptions(rest, "timeout", "signal");
  return contractOf(await cluster.json({ ...rest, path: `${keyspace}/schema`, query: { version } }));
}

/** Repeats the request for as long as the node answers that it has more stored values to check. */
async function alter(cluster: Cluster, keyspace: string, change: object, rest: RequestOptions): Promise<ContractAltered> {
  checkOptions(rest, "timeout", "signal");
  for (let cursor: string | undefined; ; ) {
    const { response, text } = await cluster.request(named({ ...rest, method: "PUT", path: `${keyspace}/schema`, body: stringify({ ...change, cursor }), answer: "slow" }));
    const answer = JSON.parse(text);
    if (response.status !== 202) return { ...contractOf(answer), changed: answer.changed, unconfirmed: answer.unconfirmed };
    cursor = answer.cursor;
  }
}

export async function set(cluster: Cluster, keyspace: string, given: Schema | undefined, { owner, force, check, ...rest }: SetSchemaOptions): Promise<ContractAltered> {
  const schema = checkedSchema(given);
  if (schema === undefined && owner === undefined) throw new TypeError("expected a schema or an owner: removeSchema removes the schema");
  return alter(cluster, keyspace, { schema, owner, force, check }, rest);
}

export async function remove(cluster: Cluster, keyspace: string, rest: RequestOptions): Promise<ContractAltered> {
  return alter(cluster, keyspace, { schema: null, force: true }, rest);
}

export async function* check(cluster: Cluster, keyspace: string, given: Schema | undefined, rest: RequestOptions): AsyncGenerator<Misfit> {
  checkOptions(rest, "timeout", "signal");
  const schema = checkedSchema(given);
  for (let cursor: string | null | undefined; cursor !== null; ) {
    const page: { misfits: MisfitFields[]; cursor: string | null } = await cluster.json({ ...rest, method: "POST", path: `${keyspace}/schema/check`, body: stringify({ schema, cursor }), answer: "slow" });
    yield* page.misfits.map(misfitOf);
    cursor = page.cursor;
  }
}

export async function infer(cluster: Cluster, keyspace: string, { limit, ...rest }: { limit?: number } & RequestOptions): Promise<Inferred> {
  checkOptions(rest, "timeout", "signal");
  const answer = await cluster.json<Omit<Inferred, "notJson"> & { not_json: number }>({ ...rest, path: `${keyspace}/schema/inferred`, query: { limit }, answer: "slow" });
  return { schema: answer.schema, values: answer.values, notJson: answer.not_json };
}
