//! The node's IO: sockets, threads, clocks, files. It carries out the decisions of
//! [`starling_core`].
//!
//! ```text
//! network thread: quinn, the core, timers (one current-thread runtime)
//!    |  batches of requests             ^  batches of answers
//!    v                                  |
//! storage-write: group commits, small background work
//! storage-read:  reads of single keys
//! storage-scan:  reads of many keys, the change log
//! storage-jobs:  flushes, merges, writes and syncs of logs
//! storage-scrub: reads the disk to find damage
//! ```
//!
//! Invariants:
//!
//! - The core runs on one thread, which never waits for the disk once the node serves.
//! - Only `time.rs` reads clocks.
//! - Every queue is bounded by constants in `storage_queue.rs` and `listeners`, and by the
//!   configuration.

pub(crate) mod certificates;
mod close_code;
pub(crate) mod driver;
mod error;
mod formats;
mod greeting;
mod healing;
mod lane;
mod listen;
mod peer;
pub(crate) mod repeats;
mod start;
mod storage;
mod storage_queue;
pub(crate) mod tasks;
pub mod time;

pub use close_code::CloseCode;
pub use error::NodeError;
pub use start::run;
