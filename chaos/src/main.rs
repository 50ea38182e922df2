//! `starling-chaos`: checks Starling's guarantees on simulated and on real clusters under faults.
//!
//! Exit codes: 0 if all guarantees held, 1 if one was broken, 2 for invalid arguments or if there
//! is no verdict.

mod commands;
mod tripwire;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    commands::Arguments::parse().run()
}
