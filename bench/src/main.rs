//! `starling-bench`: measures a cluster as its clients see it, and compares the storage engine with
//! its peers. `docs/internals/benchmarks.md` explains how to run it.

mod cpu;
mod engine;
mod expiry;
mod fields;
mod hot;
mod load;
mod report;
mod ring;
mod schemas;
mod selecting;
mod transactions;
mod workload;

use std::io::Write;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Nodes use this allocator, so the benchmarks do too. It also serves fjall, but not RocksDB.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures a Starling cluster, or its storage engine.
#[derive(Debug, Parser)]
#[command(name = "starling-bench", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Put load on a running cluster and print rates and latencies.
    Load(Box<load::LoadArgs>),
    /// Overload a running cluster with one key, and print what that does to the others, and what
    /// counting keys costs.
    Hot(Box<hot::HotArgs>),
    /// Let many keys of a running cluster expire, and print how soon the log has that, and what it does
    /// to other requests.
    Expiry(Box<expiry::ExpiryArgs>),
    /// Update one counter of a running cluster, and build and query secondary indexes.
    Fields(Box<fields::FieldsArgs>),
    /// Measure jobs that are due later, and queues with filters, on a running cluster.
    Selecting(Box<selecting::SelectingArgs>),
    /// Compare transactions on a running cluster with appends and updates.
    Transactions(Box<load::LoadArgs>),
    /// Compare puts and updates on a running cluster with a schema and without one.
    Schemas(Box<load::LoadArgs>),
    /// Grow, heal and shrink a cluster of `scripts/cluster` under load, and print what clients notice.
    /// Needs kcat.
    Ring(Box<ring::RingArgs>),
    /// Run workloads on the storage engine and its peers, in temporary directories, and print a
    /// table.
    Engine(Box<engine::EngineArgs>),
}

fn main() -> ExitCode {
    let text = match Cli::parse().command {
        Command::Load(args) => load(&args),
        Command::Expiry(args) => expiry::run(&args),
        Command::Fields(args) => block_on(Box::pin(fields::run(&args))),
        Command::Selecting(args) => block_on(Box::pin(selecting::run(&args))),
        Command::Transactions(args) => block_on(Box::pin(transactions::run(&args))),
        Command::Schemas(args) => block_on(Box::pin(schemas::run(&args))),
        Command::Hot(args) => hot::run(&args),
        Command::Ring(args) => block_on(ring::run(&args)),
        Command::Engine(args) => engine::run(&args).map_err(|error| error.to_string()),
    };
    let written = match text {
        Ok(text) => std::io::stdout().lock().write_all(text.as_bytes()),
        Err(error) => {
            // Without standard error there is nowhere to report it.
            let _ = writeln!(std::io::stderr().lock(), "starling-bench: {error}");
            return ExitCode::FAILURE;
        }
    };
    if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn block_on<T, E: ToString>(run: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    // One thread, to take as little as possible from the servers on the same machine.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(run).map_err(|error| error.to_string())
}

fn load(args: &load::LoadArgs) -> Result<String, String> {
    let report = block_on(load::run(args))?;
    Ok(if args.json { format!("{}\n", report.to_json()) } else { report.to_text() })
}
