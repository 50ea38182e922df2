//! Brings a replica what it has missed.

pub mod anti_entropy;
pub mod bootstrap;
pub mod handoff;
