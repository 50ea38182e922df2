//! `starling`: the only binary. Its subcommands are in the library.

use std::process::ExitCode;

use starling_cli::Cli;
use starling_node::io::allocator::Counting;

const _: () =
    assert!(!starling_mutation::ENABLED, "the product is never built with bugs put in on purpose");

/// Requests allocate and free many small buffers on three threads; the system's allocator took a
/// tenth of the time of a node under load.
#[global_allocator]
static ALLOCATOR: Counting<mimalloc::MiMalloc> = Counting(mimalloc::MiMalloc);

fn main() -> ExitCode {
    Cli::of_process().run()
}
