//! What all parts of the node that do I/O share: the clocks, tasks, threads, the log and its
//! lines that repeat, and how connections end.
//!
//! Only `time.rs` reads clocks.

pub mod allocator;
mod close_code;
pub(crate) mod files;
pub mod log;
pub(crate) mod process;
pub(crate) mod repeats;
pub(crate) mod runtime_thread;
pub(crate) mod tasks;
pub mod time;
pub(crate) mod trust;
pub(crate) mod workers;

pub use close_code::CloseCode;
