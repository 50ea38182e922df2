//! Values that all parts use: settings, limits, errors, quorums, and the core's inputs and outputs.

pub(crate) mod batch;
pub(crate) mod config;
pub(crate) mod counters;
pub mod error;
pub(crate) mod failover;
pub(crate) mod fields;
pub mod limits;
pub(crate) mod pending;
pub mod quorum;
pub(crate) mod selector;
pub(crate) mod small_map;
pub mod types;
pub(crate) mod whole;
