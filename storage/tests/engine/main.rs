//! The engine through its public interface. One program: each would compile the generic engine
//! again.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod attempts;
mod basics;
mod damage;
mod dead_keys;
mod dead_values;
mod drop_logs;
mod dropped_keyspaces;
mod erasures;
mod export;
mod faults;
mod files;
mod floor;
mod footprint;
mod jobs;
mod log_jobs;
mod offline;
mod pending;
mod repair_logs;
mod repair_tables;
mod repair_wal;
mod scrub;
mod sharing;
mod support;
mod testdata;
