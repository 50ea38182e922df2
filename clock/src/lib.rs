//! Time in Starling: [`Stamp`], [`NodeId`], the hybrid logical clock ([`Clock`]), and the time of
//! the cluster ([`ClusterTime`]).
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Architecture invariant: this crate never reads the time. The caller passes it, so that a
//! simulator can run any clock, and a property test can make it lie.

mod ages;
mod backoff;
mod clock;
mod cluster_time;
mod stamp;
mod ttl;

pub use ages::AgeClock;
pub use backoff::{Backoff, Pauses};
pub use clock::{BoundNotDurable, Clock, ClockConfig, SkewError};
pub use cluster_time::{ALONE_MS, ClusterTime, SLOWER, TimeReport};
pub use stamp::{
    DiskId, HybridTime, NodeId, ParseHybridTimeError, ParseNodeIdError, ParseStampError, Stamp,
};
