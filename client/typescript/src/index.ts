/// <reference lib="esnext.disposable" preserve="true" />
// A client for Starling, for Node.js and browsers. Begin with `Client`.

export type { Operation } from "./batch.js";
export type { RequestOptions } from "./call.js";
export { Client, type Settings } from "./client.js";
export type { ClientOptions } from "./cluster.js";
export type { Due, EventHeaders, Key, Level, Ttl, Value, When } from "./encoding.js";
export { BatchError, Conflict, Gap, type Kind, LeaseLost, OutcomeUnknown, Refused, Rejected, RequestDiffers, StarlingError, Unavailable, Unreachable } from "./errors.js";
export { BreakingChange, SchemaViolation, StoredValuesDoNotFit } from "./errors.js";
export { Event, type Part, Tombstone } from "./events.js";
export type { GroupOptions, Member } from "./group.js";
export type { Job } from "./job.js";
export type { Keyspace } from "./keyspace.js";
export type { Lease, LeaseOptions } from "./lease.js";
export { Decimal, type JsonOptions } from "./numbers.js";
export type * from "./options.js";
export type { Queue, QueueOptions, RunOptions } from "./queue.js";
export type { DeadLetter, Misfit, OpenJob, QueueCounts, QueueInfo, QueuePartition, QueueSettings } from "./rows.js";
export { type Appended, Change, type Committed, type Erased, type Index, type Page, Row, Updated, type Written } from "./rows.js";
export type { Contract, ContractAltered, Inferred, Schema, SchemaField, SchemaVersion, SetSchemaOptions } from "./schemas.js";
export type { Worker } from "./serving.js";
export type { Step, Transacted } from "./transaction.js";
