// The answers of the HTTP API, as far as the console reads them. /v1/openapi.json has the rest.

/**
 * @typedef {string | {base64: string}} Bytes
 * @typedef {{stamp: string, action: string, payload: Bytes, headers: [string, Bytes | null][],
 *   revision?: number, continued?: boolean, erased?: boolean, expired?: boolean, expires?: string, due?: string, time_left_ms?: number}} Version
 * @typedef {Version & {key: Bytes}} Row
 * @typedef {Row & {partition: number, offset: number}} Change
 * @typedef {{name: string, replication: number, partitions: number, write_level: string, read_level: string,
 *   durability: string, history_versions_max: number | null, history_age_ms_max: number | null,
 *   conditional_only: boolean, log_age_ms: number | "forever" | null, log_bytes: number | null, ttl_ms?: number,
 *   key_separator?: string, topic?: boolean, key_index?: boolean, compacted?: boolean,
 *   ordered?: boolean, read_only?: boolean}} Settings
 * @typedef {{name: string, stage: string, dropped: string | null, protected: boolean, backup_age_ms: number | null, rights: string[]}} Entry
 * @typedef {{keyspaces: Entry[], may_create: boolean}} Catalog
 * @typedef {{name: string, path: string, settings: Settings, hasKeys: boolean, isProtected: boolean, mayWrite: boolean, isAdmin: boolean}} Keyspace
 * @typedef {{node: number, memory_bytes: number | null, memory_bytes_max: number | null}} Process
 * @typedef {{keyspace: string, reads_per_second: number, writes_per_second: number, refused_per_second: number}} Rates
 * @typedef {{keys: (Rates & {key: Bytes})[], partitions: (Rates & {partition: number})[], keyspaces: Rates[]}} Hot
 * @typedef {{sync_mean_us: number, sync_pending_ms: number, certificates_until: string | null, transactions: Transactions}} Health
 * @typedef {{running: number, waiting: number, longest_wait_ms: number, committed: number, refused: number, resolved: number}} Transactions
 * @typedef {{node: number, health?: Health | null, version: string, release: {commit: string | null}, uptime_ms: number, hints: {pending: number}[],
 *   storage: {table_bytes: number, wal_bytes: number, change_bytes: number, free_bytes: number}}} Report
 * @typedef {{node: number, serious: boolean, problem: string, advice: string}} Finding
 * @typedef {{node: number, nodes: Report[], attention: Finding[],
 *   topology: {cluster: string, members: {node: number, address: string, zone: string}[]}}} Status
 * @typedef {{per_second: number[], p99_us: (number | null)[]}} Served
 * @typedef {{node: number, interval_ms: number, reads: Served, writes: Served, errors_per_second: number[]}} NodeLoad
 * @typedef {{node: number, zone: string, role: string, liveness: string, partitions: number,
 *   target_partitions: number, bytes: number}} Member
 * @typedef {{phase: string, settled: boolean, members: Member[], bytes: number, bytes_left: number,
 *   seconds_left: number | null, waits_for: {node: number, reason: string}[]}} Ring
 * @typedef {{ring_partition: number, replicas: number[], target: number[], bytes: number}} Place
 * @typedef {{places: Place[], keyspaces: {keyspace: string, bytes: number}[]}} Placement
 * @typedef {{group: string, state: string | null, members: number | null,
 *   keyspaces: {keyspace: string, lag: number}[]}} GroupSummary
 * @typedef {{keyspace: string, partition: number, offset: number | null, end: number, lag: number, lost: number,
 *   behind_ms: number | null, member: string | null}} Progress
 * @typedef {{state: string, members: {member: string, client: string}[], partitions: Progress[],
 *   missed?: {keyspace: string, keys: number, checked: number}[]}} Group
 * @typedef {{cursor: string, partitions: {partition: number, from: number | null, to: number, end: number}[]}} Reset
 * @typedef {{node: number, table_bytes: number, change_bytes: number, archive_bytes: number, oldest: string | null,
 *   age_ms_max: number | null, partition_bytes_max: number | null, node_bytes_max: number | null, unenforced_bound: boolean,
 *   lacking_logs: number, files_given_up: number}} NodeUsage
 * @typedef {{nodes: NodeUsage[], unreported: number[], old_versions_percent: number | null}} Usage
 * @typedef {{name: string, fields: string[], ready: boolean, building: number, indexed: number, skipped: number, lag: number}} Index
 * @typedef {{name: string, type: string, required: boolean, nullable: boolean, description: string | null}} SchemaField
 * @typedef {{owner: string | null, version: number, schema: object | boolean | null, fields: SchemaField[],
 *   versions: {version: number, created: string, forced: boolean, removed: boolean}[]}} Contract
 * @typedef {{done: boolean, nodes: {node: number, stage: string, erasures?: number, purged?: number}[]}} Erasures
 * @typedef {{keyspace: string, queue: string}} QueueName
 * @typedef {{backlog: number, leased: number, retrying: number, dead: number, failures: number, lost: number,
 *   missed: number, log_losses: number, oldest: string | null, full: boolean}} QueueCounts
 * @typedef {{from_latest: boolean, unordered: boolean, lease_ms: number, attempts: number, backoff_ms: number,
 *   backoff_ms_max: number, unfinished_max: number, paused: boolean}} QueueSettings
 * @typedef {QueueName & QueueCounts & {settings: QueueSettings, filter?: object,
 *   partitions: (QueueCounts & {partition: number, offset: number, end: number})[]}} Queue
 * @typedef {{partition: number, offset: number, key: Bytes, stamp: string, attempts: number, error: string, died: string,
 *   in_log: boolean, event: Version | null}} DeadLetter
 * @typedef {{partition?: number, offset?: number, key: Bytes | null, stamp?: string, attempt: number, until: string, error: string}} OpenJob
 *
 * A view gets the query of its address, and a signal that is aborted when the user leaves it.
 * @typedef {(query: URLSearchParams, signal: AbortSignal) => Node[]} View
 */
export {};
