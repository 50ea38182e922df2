//! The storage engine of one node: every byte that Starling keeps.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Architecture invariants:
//!
//! - It is a library: it has no threads, network or clock. `now_ms` is an argument, and the caller
//!   of `work` runs the background work.
//! - All file access goes through [`Disk`], so that a simulator can lose, tear, damage and fill it.
//! - Every kind of file is described byte by byte in `FORMAT.md`, which is under test.

pub mod batch;
mod buffer;
mod changes;
mod config;
mod cut_rules;
mod damage;
mod damaged_files;
mod dirs;
mod disk;
mod engine;
mod erasure_file;
mod erasures;
mod error;
mod expiry;
#[cfg(test)]
mod format;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod hints;
mod identity;
pub mod json;
mod log;
mod lsn;
mod lz4;
pub mod offline;
mod packed;
mod partition_log;
mod reserve;
mod retention;
mod scrub;
#[cfg(test)]
mod searches;
mod small_file;
mod state;
mod tree;
mod types;
mod view;
mod wal;

pub use config::{
    Config, HistoryRetention, LogsConfig, MEMTABLE_BYTES_LIMIT, Retentions, Sharing, TreeConfig,
};
pub use damage::{
    DAMAGED_LATEST_MAX, DAMAGED_PLACES_MAX, DamageLog, DamageStatus, DamagedPlace, FoundBy,
    ScrubStatus,
};
pub use damaged_files::DamagedFiles;
pub use disk::{
    CrashMode, Disk, DiskFile, DiskLock, Fault, OpenFile, OsDisk, SimDisk, SyncTimes,
    has_lacked_files,
};
pub use disk::{Traffic, Work, are_reads_slow};
pub use engine::{Due, Earlier, Job, KeyspaceUsage, LogBytes, Storage, Usage};
pub use error::{Error, ErrorKind};
pub use hints::HINTS_PARKED;
pub use lsn::Lsn;
pub use partition_log::{Audience, Counting, EventCount, RemovedTail};
pub use partition_log::{
    Check, ConditionOutcome, Draft, Expected, FloorRequest, Lack, LogAnswer, LogEnd, LogPage,
    LogPosition, LogReport, LogRequest, LogSlice, Logged, OrderedWrite, StampedWrite,
    TombstoneFloor, Variation,
};
pub use partition_log::{
    Committed, Effect, LockTerms, Operation, Phase, Step, StepFailure, StepResult, Transacted,
    TransactionWrite,
};
pub use retention::{LogBounds, LogPolicy, LogRetention, LogTrim, RetentionRule};
pub use scrub::{Scrub, Scrubbed};
pub use starling_event::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Attributes, Ballot, Cut, DecodeError,
    EVENT_HEADER_SIZE, EVENT_LAYOUT, EVENT_SIZE_LIMIT, Erasure, ErasureReport, Event, EventId,
    EventRef, KEY_SIZE_MAX, KeyspaceId, Lock, LogId, Marks, PAYLOAD_SIZE_LIMIT, ParseTtlError,
    Part, Partitioning, Previous, Provenance, PurgeStage, RequestId, Role, SHORT_SPAN_MAX,
    SPAN_MAX, Scope, TTL_HEADER, TTL_MS_MAX, Ttl, known_to_differ, sibling, tombstone_stamp,
};
pub use starling_event::{DUE_HEADER, DueTime, ParseDueError};
pub use tree::Writes;
pub use types::{
    CLUSTER_NAME_SIZE_MAX, Change, DIGEST_STEP_EVENTS, Deadline, Digest, HintPage, Horizon,
    Identity, KeyspaceDigest, META_COUNT_MAX, META_NAME_SIZE_MAX, META_VALUE_SIZE_MAX, Mode, Order,
    Outcome, PartitionCursor, Progress, Scan, ScanBudget, ScanPage, SpanPage, Status, Sync, Write,
};
pub use view::{NotCached, Page, View};

use starling_event::varint;
