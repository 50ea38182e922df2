//! The messages of Starling's client protocol, their encoding, and the frames around them. It knows
//! no transport.
//!
//! `client/PROTOCOL.md` describes the protocol. This crate is internal: programs use
//! `starling-client`.

// Invariants:
//
// - A released message never changes. New ones are variants at the end, with a new protocol version
//   in the ALPN name.
// - No type contains itself; every length is bounded when it is decoded (`codec.rs`).

mod annotations;
mod append;
mod backup;
mod changes;
pub mod codec;
mod conditions;
mod contract;
mod counts;
mod describe;
mod erase;
mod error;
mod facts;
pub mod frame;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod import;
mod index;
mod layout;
mod life;
mod load;
mod log;
mod option;
mod past;
mod previous;
mod process;
mod queue;
mod release;
mod request;
mod response;
mod retry;
mod ring;
mod standby;
mod topology;
mod transaction;
mod update;
mod usage;
mod users;

pub use crate::codec::{Blob, List, Text, WireAttributes, WireMarks, WireNode, WireStamp};
pub use append::{
    APPEND_BYTES_MAX, APPEND_EVENTS_MAX, Expectation, KeyEvents, NewEvent, REQUEST_ID_REUSED,
};
pub use backup::{BackupRequest, BackupResponse};
pub use changes::{
    Change, ChangesCursor, ChangesFrom, ChangesItem, ChangesRequest, ParseCursorError,
};
pub use conditions::{CONDITIONS_BYTES_MAX, Conditions};
pub use contract::{BREAKING_CHANGE, ContractRequest, ContractResponse, SchemaChange};
pub use counts::{COUNTED_RANGES_MAX, LogRange, RangeCount};
pub use describe::{Description, DurationClass, RequestedLevel};
pub use erase::{ERASE_BYTES_MAX, ERASE_KEYS_MAX, EraseRequest, EraseResponse, ErasuresRequest};
pub use error::{ErrorCode, ErrorKind, WireError};
pub use facts::{Fact, NodeHealth, TransactionCounts};
pub use group::{
    GroupMember, GroupOffset, GroupProtocol, GroupRefusal, GroupRequest, GroupResponse, GroupState,
};
pub use import::{ImportRequest, ImportState};
pub use index::{
    Freshness, IndexQuery, IndexRequest, IndexResponse, IndexState, Scalar, Selection, join_fields,
    split_fields,
};
pub use layout::{Layout, Topic};
pub use life::{KeyspaceStage, KeyspaceState, KeyspaceStep};
pub use load::{Demand, KeyspaceLoad, LoadSample, NodeLoad, Served};
pub use log::{LogBatch, LogEvent, LogFrom, LogItem, LogRequest};
pub use option::{Ancestor, KeyspaceOption, READ_ONLY};
pub use past::{PastScan, ScanOrder, ScanPage};
pub use previous::{PREVIOUS_OFFSETS_MAX, PreviousRequest, Replaced};
pub use process::NodeProcess;
pub use queue::{
    DeadJob, JOB_ERROR_SIZE_MAX, JobReceipt, LeasedJob, ParseReceiptError, QUEUE_BATCH_MAX,
    QUEUE_DELAY_MS_MAX, QUEUE_LEASE_MS_MIN, QUEUE_NAME_SIZE_MAX, QUEUE_WAIT_MS_MAX, QueueGaps,
    QueueProgress, QueueRequest, QueueResponse, QueueSetting, QueueSettings, Verdict,
};
pub use queue::{DueValue, EventKind, JobFilter, JobStage, ListedJob, SchedulePlace};
pub use release::{
    ALPN_CLIENT, ALPN_PEER, CLIENT_PROTOCOLS, NODE_TOO_OLD, PEER_PROTOCOLS, PROTOCOL_VERSION,
    ReleaseInfo, protocol_version,
};
pub use request::{
    Condition, Cursor, Durability, Header, KeyspaceInfo, KeyspaceSetting, KeyspaceSettings, Level,
    LogRetention, ParseNameError, Request,
};
pub use response::{Response, Row, Version};
pub use retry::{FirstAnswer, Variation};
pub use ring::{
    NodePlan, PartitionPlacement, ReplicationChange, RingEdit, RingMember, RingPhase, RingPlan,
    RingRequest, RingResponse, RingRole, RingStatus,
};
pub use standby::{StandbyPhase, StandbyRequest, StandbySource, StandbyState};
pub use starling_event::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Attributes, ERASED_HEADER, ERASED_PUT_HEADER, Erasure,
    ErasureReport, HASHED_KEY_PREFIX, HEADERS_OMITTED_HEADER, KEY_SIZE_MAX, KEYLESS_HEADER,
    Operator, PAYLOAD_SIZE_LIMIT, ParseTtlError, Provenance, PurgeStage, Rejected, RejectionReason,
    RequestId, Role, SNAPSHOT_HEADER, TTL_HEADER, TTL_MS_MAX, Ttl, UPDATE_STEPS_MAX, Violation,
    sibling,
};
pub use starling_event::{DUE_HEADER, DueTime, ParseDueError, WAS_DUE_HEADER};
pub use starling_event::{TRANSACTION_EVENTS_HEADER, TRANSACTION_HEADER, is_transaction_header};
pub use topology::{
    CertificateStatus, DAMAGED_PLACES_MAX, DamageStatus, DamagedPlace, DiskStage, DiskStatus,
    FoundBy, Liveness, MemberInfo, NodeStatus, PeerHints, RingTable, StorageStatus, Topology,
};
pub use transaction::{
    StepCondition, StepOperation, StepOutcome, StepRefusal, TRANSACTION_BYTES_MAX,
    TRANSACTION_ID_PARTLY_USED, TRANSACTION_ID_REUSED, TRANSACTION_STEPS_MAX, TransactionStep,
};
pub use update::{UpdateRequest, UpdateStep};
pub use usage::{KeyspaceUsage, NodeUsage};
pub use users::UsersStatus;

/// Default limit of payloads, in bytes.
pub const PAYLOAD_SIZE_DEFAULT: usize = 16 << 20;
/// Longest keyspace name, in bytes. Names are those that Kafka's topics can have:
/// letters, digits, `-`, `_` and `.`, but not `.` and `..`.
pub const KEYSPACE_NAME_SIZE_MAX: usize = 249;
/// Longest name of a consumer group, in bytes.
pub const GROUP_SIZE_MAX: usize = 255;
/// Most rows or versions per page.
pub const PAGE_ROWS_MAX: u32 = 10_000;
/// A page ends after this many bytes of keys, attributes and payloads, but has at least one row.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
