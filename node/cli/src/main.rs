//! `starling`: the only binary. Its subcommands are in the library.

use std::process::ExitCode;

use starling_cli::Cli;
use starling_node::io::allocator::{self, Counting};

const _: () =
    assert!(!starling_mutation::ENABLED, "the product is never built with bugs put in on purpose");

/// Requests allocate and free many small buffers on three threads; the system's allocator took a
/// tenth of the time of a node under load.
#[global_allocator]
static ALLOCATOR: Counting<mimalloc::MiMalloc> = Counting(mimalloc::MiMalloc);

/// By itself, mimalloc keeps freed memory for a second, and for good if the process then idles.
fn trim() {
    mimalloc::collect(true);
}

fn main() -> ExitCode {
    allocator::set_trim(trim);
    Cli::of_process().run()
}
