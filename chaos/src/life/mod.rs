//! Years of a cluster in minutes: real nodes with small limits go through writes, maintenance and
//! faults. After each step they are compared with a model of what they have acknowledged.
//!
//! | file | contents |
//! |---|---|
//! | `run.rs`, `settings.rs`, `failure.rs` | one run, what it is given, and how it fails |
//! | `plan.rs`, `steps/` | the steps, and how they are taken |
//! | `kinds.rs` | the keyspaces and their traffic |
//! | `model.rs`, `retention.rs` | what was acknowledged; what of it may go, and what must |
//! | `write.rs`, `read.rs` | requests through the library and Kafka's protocol |
//! | `consumers/` | the further ways to consume: Debezium's envelopes, HTTP, Python and TypeScript |
//! | `check.rs`, `judge/` | what is read after a step; whether it is what was promised |
//! | `cluster.rs`, `files.rs` | the processes; the size of their files, and damage to them |
//! | `stock.rs`, `erasing.rs` | updates, and queries of an index; erasures |
//! | `invoices.rs` | a schema that changes, and writes that it must refuse |
//! | `jobs.rs` | the workers of each keyspace's queue |
//! | `bank/` | transactions during each step, and their audit |
//! | `shop/` | an application in Python that joins transactions, a queue and a Kafka group |
//! | `wait.rs` | waits for conditions |
//!
//! Invariants:
//!
//! - The judge knows no steps and no faults. Only the settings of a record's own keyspace excuse
//!   its absence.
//! - At most one node is unwell while clients write, so every write must be acknowledged.
//! - A request that fails is repeated for a while. An answer that lacks a record which was in the
//!   log fails the run at once.

mod bank;
mod check;
mod cluster;
mod consumers;
mod erasing;
mod failure;
mod files;
mod invoices;
mod jobs;
mod judge;
mod kinds;
mod model;
mod plan;
mod read;
mod retention;
mod run;
mod settings;
mod shop;
mod steps;
mod stock;
mod wait;
mod write;

pub use failure::{Failure, Problem};
pub use kinds::Kind;
pub use plan::Step;
pub use run::run;
pub use settings::Settings;
