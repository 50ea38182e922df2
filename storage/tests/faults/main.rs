//! Searches of the engine: a fault at every call of the disk, damage in every byte, and long random
//! histories. They open storage many thousand times, so `scripts/test sim` runs them optimized.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod calls;
mod crowded_disk;
mod damage;
mod dead_keys;
mod drop_logs;
mod dropped_keyspaces;
mod erasures;
mod offline;
mod repair_logs;
mod repair_tables;
#[path = "../support/mod.rs"]
#[expect(dead_code, reason = "the program `engine` uses the rest")]
mod support;
