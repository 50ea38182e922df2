//! Clusters of real cores in simulated time, driven step by step: what the nodes guarantee
//! together.
//!
//! `simulation.rs` tests random faults.

mod appends;
mod bundles;
mod bystanders;
mod clocks;
mod conditional;
mod counts;
mod deciding_votes;
mod deferred_decisions;
mod deletes;
mod expiry;
mod groups;
mod keyspaces;
mod logs;
mod machines;
mod past;
mod placed_writes;
mod producers;
mod progress;
mod queue_jobs;
mod queues;
mod replication;
mod retries;
mod ring;
#[path = "../runs/mod.rs"]
mod runs;
mod schemas;
mod simulation;
mod support;
mod transaction_ids;
mod transaction_turns;
mod transactions;
mod updates;
mod work;
