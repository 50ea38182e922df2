//! The Starling node: `starling_core` decides, the driver carries out, and clients connect through
//! listeners.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! A module uses only those in the rows below its own:
//!
//! ```text
//! server                    starts the node, connects its parts, and stops it
//! listeners, driver         QUIC, HTTP and Kafka's protocol; the core with its peers and storage
//! handle, error             the one way from a listener to the core
//! access, data_dir          users and rights; the files of a node
//! config, json, when        settings; what people and programs read and type
//! io, tls, units, envelopes clocks and tasks; certificates; names and numbers
//! ```
//!
//! Architecture invariant: the core does no IO. It has no clock, randomness, task, socket or file:
//! `now`, the seed and every external result are arguments, so that a simulator runs the same code
//! as a cluster.

pub mod access;
pub mod config;
pub mod data_dir;
mod driver;
pub mod envelopes;
mod error;
mod handle;
pub mod io;
pub mod json;
mod listeners;
pub mod server;
pub mod tls;
pub mod units;
pub mod when;

pub use error::NodeError;
