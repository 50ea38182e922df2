//! `starling-chaos`: checks Starling's guarantees on simulated and on real clusters under faults.
//!
//! Exit codes: 0 if all guarantees held, 1 if one was broken, 2 for invalid arguments or if there
//! is no verdict.

mod commands;
#[cfg(target_os = "linux")]
mod tripwire;

/// The tripwire replaces functions of Linux's C library. On other systems it notices nothing.
#[cfg(not(target_os = "linux"))]
mod tripwire {
    pub(crate) fn take() -> u64 {
        0
    }
}

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    commands::Arguments::parse().run()
}
