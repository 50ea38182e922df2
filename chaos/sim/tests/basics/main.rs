//! The tests of the simulator that run with every `cargo test`. `scripts/test sim` runs the others.

mod docs;
mod profiles;
#[path = "../runs/mod.rs"]
mod runs;
mod sources;
