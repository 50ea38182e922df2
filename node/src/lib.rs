//! The Starling node: `starling_core` decides, the driver carries out, and clients connect through
//! listeners.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Its modules form layers, which `docs/internals/architecture.md` lists.
//!
//! Architecture invariant: the core does no IO. It has no clock, randomness, task, socket or file:
//! `now`, the seed and every external result are arguments, so that a simulator runs the same code
//! as a cluster.

pub mod access;
mod audit;
pub mod config;
pub mod data_dir;
mod driver;
pub mod envelopes;
mod error;
pub mod groups;
mod handle;
pub mod hot;
mod indexes;
pub mod io;
pub mod json;
mod listeners;
pub mod load;
mod memory;
#[cfg(test)]
#[path = "../core/src/testing/page.rs"]
mod page;
pub mod queues;
pub mod server;
pub mod status;
pub mod tls;
pub mod units;
pub mod usage;
pub mod when;

pub use error::{JoinError, NodeError};
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use listeners::kafka::fuzzing;
#[doc(hidden)] // for the command line
pub use starling_index::check_indexed_partitions;
