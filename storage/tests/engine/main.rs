//! The engine through its public interface. The tests that take long are in `../faults`.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod attempts;
mod basics;
mod blind;
mod dead_values;
mod export;
mod files;
mod floor;
mod footprint;
mod jobs;
mod log_jobs;
mod notes;
mod pending;
mod repair_wal;
mod scrub;
mod sharing;
#[path = "../support/mod.rs"]
#[expect(dead_code, reason = "the program `faults` uses the rest")]
mod support;
mod testdata;
