//! All limits of the node: they bound what a peer or a client can make a node hold.
//!
//! Invariants:
//!
//! - Every queue, table and message of the node has a limit here or in the crate that owns it.
//! - The limits are consistent: the assertions below check it at compile time.
//!
//! Operators can change those in [`Limits`]; the others are constants.

use starling_wire::{
    DAMAGED_PLACES_MAX, PAGE_BYTES_MAX, PAGE_ROWS_MAX, PAYLOAD_SIZE_DEFAULT, PAYLOAD_SIZE_LIMIT,
};

/// Most home replicas of a key; the ring's bound.
pub const REPLICATION_MAX: u8 = 16;
/// Most keyspaces in a cluster.
pub const KEYSPACES_MAX: usize = 4096;
/// How long a dropped keyspace can be brought back, in milliseconds.
pub const DROPPED_KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// Pages of backups and restores that a node works on at a time.
pub const BACKUP_PAGES_MAX: usize = 64;
/// The greatest offset at which a log is restored: counting on from there never overflows.
pub const OFFSET_MAX: u64 = 1 << 62;
/// Most partitions, over all keyspaces, whose records were deleted up to some offset.
pub const STARTS_MAX: usize = 3072;
/// Partitions, or groups of them with the same replicas, that one read asks at a time.
pub const READ_PARTITIONS_MAX: usize = 16;
/// Most partitions in one request to a replica.
pub const QUERY_PARTITIONS_MAX: usize = 256;
/// Most changes to keyspaces that are agreed on together.
pub const CHANGES_PER_PROPOSAL_MAX: usize = 1024;
/// Most restamps of one write; then it is written as superseded.
pub const RESTAMPS_MAX: u32 = 4;
/// Most resends of one write to replicas whose connection broke.
pub const RESENDS_MAX: u32 = 8;
/// Most client requests that wait for one write in flight with the same request id.
pub const JOINED_MAX: usize = 16;
/// Writes whose outcome is kept for retries.
pub const REMEMBERED_REQUESTS_MAX: usize = 16_384;
/// Members that are sent the time at once; in a larger cluster, others are next. A median needs no
/// more.
pub const TIME_TOLD_MAX: usize = 16;
/// Most events in one message between peers. Everything that a node sends must fit, including a
/// batch of the smallest hints and the repair of a page of the smallest rows.
pub const PEER_EVENTS_MAX: usize = 16_384;
/// Bytes of hints in one batch, in the storage engine's encoding; at least one event.
pub const HINT_BATCH_BYTES_MAX: usize = 256 << 10;
/// Bytes of events that storage returns to a change subscription at once.
pub const CHANGE_BATCH_BYTES_MAX: usize = 256 << 10;
/// Changes that storage returns to a change subscription at once.
pub const CHANGE_BATCH_MAX: usize = 4096;
/// A subscription to the logs of partitions reads on while less than this waits for its stream, in
/// bytes.
pub const LOG_READY_BYTES_MAX: usize = 64 << 10;
/// Subscriptions to the logs of partitions that read at the same time: each may get an event of any
/// size.
pub const LOG_READS_MAX: usize = 64;
/// Topics that Kafka's consumers wait for at the same time, each counted once for each consumer.
pub const FETCHES_MAX: usize = 100_000;
/// Bytes of events that one query between peers returns; at least one event.
pub const PEER_READ_BYTES_MAX: usize = PAGE_BYTES_MAX;
/// Most events that one query between peers may request: a page and one more.
pub const PEER_READ_EVENTS_MAX: u32 = PAGE_ROWS_MAX + 1;
/// Bytes that are expected to reach a peer and its disk in a millisecond: timeouts grow with large
/// values.
const TRANSFER_BYTES_PER_MS: usize = 4 << 10;
/// Keys and versions that a replica looks at for one page of a scan. Bounds its time over many
/// deletes, many versions, or keys that do not match.
pub const SCAN_STEPS_MAX: usize = 32 << 10;
/// A replica answers a scan with at least this many bytes of keys, attributes and payloads if it
/// has them, however few rows are requested: where replicas differ, a page ends where the shortest
/// answer does.
pub const SCAN_BYTES_MIN: usize = 2 << 10;
/// About how many bytes of logs a count of events reads that were not counted before. Other reads of
/// logs and ranges wait meanwhile.
pub const COUNT_BYTES_MAX: usize = 8 << 20;
/// A page of a scan, a history or a query ends after about this long, in milliseconds. Clients take
/// a node that is silent for a second for dead.
pub const PAGE_MS: u64 = 250;
/// The longest payload that a get on the connection `SHORT_GETS` returns, in bytes.
pub const SHORT_PAYLOAD_SIZE_MAX: u32 = 32 << 10;
/// Most requests about logs in one message between peers.
pub const LOG_REQUESTS_MAX: usize = 1024;
/// An attempt to make a cut, or a step of catching up, fails after this long, in milliseconds.
pub const LOG_STEP_TIMEOUT_MS: u64 = 2_000;
/// Failed attempts double that time up to this: on slow machines a short one would fail for ever.
/// No answer about logs is awaited for longer.
pub const LOG_MESSAGE_TIMEOUT_MS: u64 = 16_000;
/// Bytes of events in one message about logs. A request with more has a message of its own.
pub const LOG_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Bytes of the answers in one message about logs. An event of any size still fits.
pub const LOG_ANSWERS_BYTES_MAX: usize = starling_wire::codec::MESSAGE_SIZE_MAX - (1 << 20);
/// Bytes of all conditional writes in a cut, and so of each one: keys, attributes and payloads. A
/// larger record of a producer has a cut to itself.
pub const CONDITIONAL_BYTES_MAX: usize = starling_wire::APPEND_BYTES_MAX;
/// Most events of an append, and most records of a producer that enter a log at once.
pub const APPEND_EVENTS_MAX: usize = starling_wire::APPEND_EVENTS_MAX;
/// Bytes of events that one answer about a log holds; at least one event.
pub const LOG_BYTES_MAX: usize = 256 << 10;
/// Most logs that a node catches up with at one time.
pub const FOLLOWED_LOGS_MAX: usize = 16;
/// How many of those may copy a page beyond their first at one time.
pub(crate) const CATCH_UP_TURNS_MAX: usize = 4;
/// Most partitions whose digests one query may request.
pub const DIGESTS_MAX: u32 = 65_536;
/// Longest error text sent to a client, in bytes.
pub const ERROR_TEXT_MAX: usize = 1024;

const _: () = assert!(PAYLOAD_SIZE_DEFAULT <= PAYLOAD_SIZE_LIMIT);
const _: () = assert!(DAMAGED_PLACES_MAX == starling_storage::DAMAGED_PLACES_MAX as u64);
const _: () = assert!(PEER_READ_BYTES_MAX < starling_wire::codec::MESSAGE_SIZE_MAX);
const _: () = assert!(HINT_BATCH_BYTES_MAX / starling_storage::EVENT_HEADER_SIZE < PEER_EVENTS_MAX);
const _: () = assert!(PEER_READ_EVENTS_MAX as usize + APPEND_EVENTS_MAX < PEER_EVENTS_MAX);
const _: () = assert!(CHANGE_BATCH_BYTES_MAX < starling_wire::codec::MESSAGE_SIZE_MAX);
const _: () = assert!(SCAN_BYTES_MIN < PEER_READ_BYTES_MAX);
const _: () = assert!(HINT_BATCH_BYTES_MAX < starling_wire::codec::MESSAGE_SIZE_MAX);

/// The extra time that a peer may take for this many bytes, in milliseconds.
pub fn transfer_ms(bytes: usize) -> u64 {
    (bytes / TRANSFER_BYTES_PER_MS) as u64
}

/// Limits and timeouts that an operator may set, with their consequences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest accepted payload, in bytes. A larger limit lets one write hold up others for longer.
    pub payload_size_max: usize,
    /// Most client requests that are coordinated and unanswered at one time; one more is refused as
    /// `Overloaded`. A larger limit queues longer before it refuses.
    pub in_flight_max: usize,
    /// Most answered writes that still wait for slow replicas; beyond it, the slow replicas get
    /// hints at once.
    pub lingering_max: usize,
    /// Most bytes of keys, attributes and payloads of unfinished writes; one more write is refused
    /// as `Overloaded`. A single write is always accepted.
    pub write_bytes_max: usize,
    /// About how many bytes of members and offsets of consumer groups a node holds; requests that
    /// would add more are refused.
    pub group_bytes_max: usize,
    /// Most requests of one peer that are served at one time; one more is refused as overloaded.
    pub served_per_peer_max: usize,
    /// Most open change subscriptions; one more is refused.
    pub subscriptions_max: usize,
    /// Most subscriptions that read logs at one time; the others wait. Each read may return a value
    /// of the largest size.
    pub log_reads_max: usize,
    /// Longest timeout of a request, whatever its header says, in milliseconds.
    pub request_timeout_ms_max: u64,
    /// How long the status of a transaction stays once no lock needs it, in milliseconds. A retry is
    /// recognized for that long.
    pub status_age_ms: u64,
    /// How long a replica may take to answer a write before it gets a hint, if the client has its
    /// answer already, in milliseconds. Shorter makes more needless hints, longer keeps more writes
    /// in memory.
    pub hint_after_ms: u64,
    /// A batch of hints is sent again after this long without an answer, in milliseconds.
    pub hint_batch_timeout_ms: u64,
    /// First and longest delay before retrying a peer (dials, hints), in milliseconds.
    pub retry_ms: (u64, u64),
    /// A read asks one more replica after this long without enough answers, in milliseconds.
    pub hedge_after_ms: u64,
    /// How often each pair of replicas is compared, roughly, in milliseconds. Shorter costs more
    /// reading of digests.
    pub anti_entropy_interval_ms: u64,
    /// Timeout of one request of anti-entropy, in milliseconds.
    pub anti_entropy_timeout_ms: u64,
    /// Delay of the first comparisons after the start or a peer's return, in milliseconds: hints go
    /// first.
    pub anti_entropy_first_ms: u64,
    /// Pause after each batch of anti-entropy, in milliseconds. Longer leaves more capacity to
    /// clients, and repairs later.
    pub anti_entropy_pause_ms: u64,
    /// Anti-entropy skips events younger than this, in milliseconds: their write is still
    /// delivering them.
    pub anti_entropy_settle_ms: u64,
    /// How often new events are added to the logs of their partitions, in milliseconds. Shorter
    /// costs more messages and syncs.
    pub cut_interval_ms: u64,
    /// The same while somebody waits for them, unless the nodes are busy.
    pub cut_awaited_ms: u64,
    /// Below this many plain writes a second at a replica, an awaited cut is offered at once instead.
    pub offer_writes_per_second: u64,
    /// How old a write's stamp may be when it reaches a replica, in milliseconds, at the start;
    /// each node adapts it to what it sees. An older one is refused once the replica has reported
    /// what it has. Shorter lets consumers see events sooner, and makes coordinators stamp more
    /// writes twice.
    pub close_lag_ms: u64,
    /// How often the nodes agree on which tombstones may go, in milliseconds; `None`: never, and
    /// tombstones stay.
    pub floor_interval_ms: Option<u64>,
    /// Tombstones usually stay for this long, in milliseconds: not less than the interval, as idle
    /// nodes renew the bound of their clocks once in each. If it is shorter than a request may
    /// take, requests in flight delay the agreement.
    pub floor_age_ms: u64,
    /// If a page of a scan passes this many tombstones, they may go within seconds instead.
    pub scan_deletes_many: usize,
    /// How long a new topic keeps replaced versions if its logs have no age of their own, in
    /// milliseconds: as long as the node keeps its changes.
    pub topic_history_ms: u64,
    /// A consumer group without members is deleted once it has been unused for this long, in
    /// milliseconds; `None`: never.
    pub group_idle_ms_max: Option<u64>,
    /// How often the driver of a ring change asks the members how far they are, in milliseconds.
    pub move_poll_ms: u64,
    /// A joint epoch without progress for this long falls back to copying, in milliseconds.
    pub joint_timeout_ms: u64,
    /// Longest time that a graceful stop waits for work in flight, in milliseconds.
    pub stop_timeout_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            payload_size_max: PAYLOAD_SIZE_DEFAULT,
            in_flight_max: 8192,
            lingering_max: 65_536,
            write_bytes_max: 256 << 20,
            group_bytes_max: 64 << 20,
            served_per_peer_max: 16_384,
            subscriptions_max: 1024,
            log_reads_max: LOG_READS_MAX,
            request_timeout_ms_max: 60_000,
            status_age_ms: 3_600_000,
            hint_after_ms: 1000,
            hint_batch_timeout_ms: 5000,
            retry_ms: (100, 5000),
            hedge_after_ms: 20,
            anti_entropy_interval_ms: 60_000,
            group_idle_ms_max: None,
            anti_entropy_timeout_ms: 10_000,
            anti_entropy_first_ms: 3000,
            anti_entropy_pause_ms: 5,
            anti_entropy_settle_ms: 2000,
            cut_interval_ms: 100,
            cut_awaited_ms: 5,
            offer_writes_per_second: 3000,
            close_lag_ms: 5,
            floor_interval_ms: Some(60_000),
            floor_age_ms: 600_000,
            scan_deletes_many: 64,
            topic_history_ms: 7 * 24 * 60 * 60 * 1000,
            move_poll_ms: 50,
            joint_timeout_ms: 10_000,
            stop_timeout_ms: 5000,
        }
    }
}

impl Limits {
    /// # Panics
    /// If a limit is invalid: configuration is checked where it is read.
    pub fn check(&self) {
        assert!(self.payload_size_max <= PAYLOAD_SIZE_LIMIT);
        assert!(self.in_flight_max > 0);
        assert!(self.write_bytes_max > 0);
        assert!(self.log_reads_max > 0);
        assert!(self.move_poll_ms > 0);
        assert!(self.served_per_peer_max > 0);
        assert!(self.request_timeout_ms_max > 0);
        assert!(self.hint_batch_timeout_ms > 0);
        assert!(self.retry_ms.0 > 0);
        assert!(self.retry_ms.0 <= self.retry_ms.1);
        assert!(self.anti_entropy_interval_ms > 0);
        assert!(self.anti_entropy_timeout_ms > 0);
        assert!(self.floor_interval_ms.is_none_or(|it| 0 < it && it <= self.floor_age_ms));
    }
}
