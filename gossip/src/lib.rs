//! Membership and failure detection of Starling, without IO: SWIM (Das, Gupta, Motivala 2002) with
//! suspicion, incarnation numbers, indirect probes and Lifeguard's local health (Dadgar, Phillips,
//! Currey 2018), and small values that spread with it.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! Architecture invariant: this crate opens no socket, reads no time, and its only randomness is a
//! generator seeded by an argument. The machine is [`Gossip`], whose documentation says how to
//! drive it. `FORMAT.md` documents the messages.
//!
//! Architecture invariant: certificates and addresses are not identities here. The caller knows the
//! peer from the connection, and passes it as `from`.

mod config;
mod error;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod limits;
mod logarithm;
mod machine;
mod member;
mod register;
mod roster;
mod rumours;
mod wire;

pub use config::{GossipConfig, Instant};
pub use error::GossipError;
pub use machine::{Gossip, Output};
pub use member::{Member, NodeState, Status};
pub use register::Register;
pub use wire::{DecodeError, describe};
