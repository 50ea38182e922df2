//! Clusters of real cores in simulated time, driven step by step: what the nodes guarantee
//! together.
//!
//! `simulation.rs` tests random faults.

mod appends;
mod clocks;
mod conditional;
mod deletes;
mod groups;
mod keyspaces;
mod logs;
mod repetitions;
mod replication;
mod ring;
mod docs;
mod producers;
mod simulation;
mod sources;
mod support;
