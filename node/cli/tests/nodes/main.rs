//! Tests the `starling node` process from outside: what it accepts and refuses, and how it stops
//! and restarts.
//!
//! Every test runs the built program on a port chosen by the system, and connects to it over QUIC.
//! Waits poll for a condition, up to a deadline.

#![expect(clippy::unwrap_used, reason = "what fails here fails the test")]

mod admission;
mod appends;
mod backups;
mod compaction;
mod deploy;
mod doubles;
mod erasing;
mod expiry;
mod frames;
mod groups;
mod guards;
#[path = "../harness/mod.rs"]
mod harness;
mod hot;
mod http;
mod http_attempts;
mod http_data;
mod http_features;
mod http_limits;
mod http_local;
mod http_queues;
mod http_retries;
mod http_semantics;
mod imports;
mod indexes;
mod kafka_protocol;
mod keyspaces;
mod life;
mod logging;
mod logins;
mod ordered;
mod partition_keys;
mod peer_links;
mod placement;
mod queue_jobs;
mod queue_programs;
mod queues;
mod readers;
mod releases;
mod requests;
mod requirement;
mod retention;
mod retries;
mod rights;
mod ring;
mod rotation;
mod schemas;
mod shop;
mod support;
mod transactions;
mod typed_imports;
mod updates;
mod users;
mod writers;
