//! Fault injection for real processes: checks Starling's guarantees under load and faults.
//!
//! This crate is internal, and may change in any release: programs use `starling-client`.
//!
//! [`processes`] starts clusters of `starling` processes on 127.0.0.1. [`real`] adds load and
//! faults and records a history, which the checkers of [`starling_sim`] judge. [`life`] takes a
//! cluster through an operator's steps, and compares it with a model. The program of this crate
//! also runs the simulator. Nothing depends on this crate.

mod child;
pub mod life;
pub mod processes;
pub mod real;
