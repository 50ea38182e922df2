//! The decisions of the client library as state machines: how a request is retried ([`retry`]), and
//! where a consumer reads each partition ([`plan`]).
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Invariant: no I/O, no clock and no runtime. `starling-client` drives these machines over QUIC,
//! and the simulator drives the same ones in simulated time.

mod health;
mod newest;
pub mod plan;
pub mod retry;
mod session;
mod time;

pub use health::Health;
pub use newest::Newest;
pub use session::Session;
pub use time::Instant;
