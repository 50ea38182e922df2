//! Client library of Starling, a distributed database in which every write is an event.
//!
//! ```no_run
//! use std::path::Path;
//!
//! use starling_client::{Client, ClientConfig, ClientError, Credentials, Start, TlsFiles};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), ClientError> {
//!     // `starling node` creates these for development, `starling cert client` for production.
//!     let credentials = Credentials::from_files(&TlsFiles::of_client(Path::new("starling-data/tls")))?;
//!     // One reachable node is enough to find the others.
//!     let client = Client::connect(ClientConfig::new(["127.0.0.1:7400"], credentials)).await?;
//!     let orders = client.keyspace("default");
//!
//!     orders.put("order/7", "paid").await?;
//!     let order = orders.get("order/7").await?.expect("it was written");
//!     assert_eq!(order.payload, "paid");
//!
//!     // Everything that was written, and what will be.
//!     let mut changes = orders.changes().from(Start::Earliest).await?;
//!     while let Some(item) = changes.next_item().await? {
//!         println!("{item:?}");
//!     }
//!     Ok(())
//! }
//! ```
//!
//! - [`Keyspace`] reads and writes: [`put`](Keyspace::put), [`get`](Keyspace::get),
//!   [`delete`](Keyspace::delete), [`history`](Keyspace::history) and [`scan`](Keyspace::scan).
//!   Each request can set its own [`Level`] and timeout.
//! - [`Keyspace::update`] changes fields of a JSON value atomically, and [`Keyspace::index`] finds
//!   keys by a field of their values.
//! - [`Keyspace::erase`] permanently removes the values of a key, also from its history and the
//!   logs.
//! - [`Keyspace::changes`] streams all events of a keyspace, each once, in the order of its
//!   partition's log.
//! - [`Keyspace::group`] joins a consumer group, whose members share the partitions of a keyspace.
//! - [`Keyspace::queue`] hands out single events to workers, with retries and dead letters. A
//!   value can be [due later](Write::due_in), and a queue can have a [filter](Queue::filtered).
//! - [`Client::define_keyspace`] creates a keyspace or a topic.
//! - [`Client::ring`] adds, removes and replaces nodes. Requests and streams adapt to such changes
//!   automatically.
//! - [`ClientError`] says what happened to a failed request, and its [`ErrorKind`] says what to do
//!   about it.
//!
//! Every event has a [`Stamp`], which is unique in the cluster and orders the events of a key. The
//! *home replicas* of a key are the nodes that are assigned to store its partition.
//!
//! Keys have 1 to 4,096 bytes. Payloads have up to 16 MiB, unless the cluster is configured
//! otherwise. `GUARANTEES.md` says what an acknowledged write and a read promise.

// The nodes decide where keys are placed, and send the placement to clients as routing tables. Only
// `time.rs` reads the clock.

#[doc(hidden)] // for the command line
pub mod backup;
mod call;
mod changes;
mod client;
mod cluster_changes;
mod config;
mod connection;
mod definition;
mod discovery;
mod due;
mod erasures;
mod error;
mod event;
mod exchange;
mod group;
mod health;
mod hot_keys;
mod import;
mod inner;
mod keyspace;
mod life;
mod node_changes;
mod nodes;
mod placement;
mod previous;
mod queue;
mod release;
mod requests;
mod ring;
mod routing;
mod time;
#[doc(hidden)] // for nodes
pub mod transport;
mod ttl;
mod usage;
mod users;
mod work;

pub use bytes::Bytes;
pub use changes::{
    Change, ChangeStream, Changes, ChangesEvent, Checkpoint, LogCursor, ParseLogCursorError,
    SnapshotPlace, Start, StreamItem,
};
pub use client::Client;
pub use cluster_changes::{AllChanges, ClusterChanges};
pub use config::ClientConfig;
pub use definition::KeyspaceDefinition;
pub use erasures::{ErasureStatus, NodeErasures};
pub use error::ClientError;
pub use event::{EventInfo, NodeChange, NodeChangesEvent, Row, Version, Written};
pub use group::{Assignment, ConsumerGroup, Group, GroupInfo, GroupStream};
pub use import::Import;
pub use keyspace::Keyspace;
pub use life::DroppedKeyspace;
pub use node_changes::{Node, NodeChangeStream, NodeChanges};
pub use previous::PreviousValue;
pub use queue::{
    DeadLetter, DeadLetters, Job, Queue, QueueInfo, QueuePartition, Receive, Worked, Worker,
};
pub use queue::{DueCursor, DueJob, DueJobs, OpenJob, OpenJobs};
pub use release::Release;
pub use requests::{
    AlterContract, CheckedPage, ContractAltered, ContractError, Inferred, Misfit, ValueCheck,
};
pub use requests::{
    Append, Appended, Erase, Erased, FieldValue, Get, History, HistoryPages, IfDiffers, Index,
    IndexInfo, KeyConflict, Omission, Query, QueryCursor, QueryPages, Receipt, Rejection,
    Republish, Republished, Scan, ScanPages, TypeMismatch, Update, UpdateError, Updated, Write,
};
pub use requests::{
    RefusalReason, RefusedStep, Step, StepResult, Transacted, Transaction, TransactionError,
};
pub use ring::{
    NodePlan, ReplicationChange, Ring, RingChange, RingMember, RingPhase, RingPlan, RingRole,
    RingStatus,
};
pub use starling_clock::{HybridTime, NodeId, Stamp};
pub use starling_schema::{
    Contract, Field, FieldInfo, Kind as ShapeKind, Schema, SchemaError, SchemaVersion, Shape,
    Violation,
};
pub use starling_wire::{
    Action, Attributes, ChangesCursor, ChangesFrom, Condition, Cursor, Durability, ErrorCode,
    ErrorKind, GroupMember, GroupOffset, GroupRefusal, GroupState, JobReceipt, KeyspaceInfo,
    KeyspaceSetting, KeyspaceSettings, KeyspaceUsage, Level, Liveness, LogRetention, MemberInfo,
    NodeHealth, NodeProcess, NodeStatus, NodeUsage, ParseReceiptError, Provenance, PurgeStage,
    QueueSetting, QueueSettings, RejectionReason, RequestId, Topology, TransactionCounts,
    WireError,
};
pub use starling_wire::{Conditions, EventKind, JobFilter, JobStage};
pub use transport::{Credentials, TlsError, TlsFiles, TransportOptions};
pub use users::UsersStatus;

#[doc(hidden)] // for the command line
pub use placement::seated_epoch_of;

// These exports exist only for programs written against the first release. Their types grow with
// the protocol.
#[doc(hidden)]
pub use {placement::epoch_of, starling_wire as wire, starling_wire::codec};

// Compiles the manual's examples as doc tests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust.md")]
struct Manual;

// The code blocks of this page are excerpts of `examples/event_sourcing.rs`, which a test of
// `starling-cli` runs.
#[cfg(doctest)]
#[doc = include_str!("../../docs/event-sourcing.md")]
struct EventSourcing;

#[cfg(doctest)]
#[doc = include_str!("../../docs/updates.md")]
struct Updates;

#[cfg(doctest)]
#[doc = include_str!("../../docs/indexes.md")]
struct Indexes;

#[cfg(doctest)]
#[doc = include_str!("../../docs/erasing.md")]
struct Erasing;

#[cfg(doctest)]
#[doc = include_str!("../../docs/queues.md")]
struct Queues;

#[cfg(doctest)]
#[doc = include_str!("../../docs/transactions.md")]
struct Transactions;
