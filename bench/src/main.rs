//! `starling-bench`: measures a cluster as its clients see it, and compares the storage engine with
//! its peers. `docs/performance.md` explains how to run it and lists results.

mod cpu;
mod engine;
mod load;
mod report;
mod workload;

use std::io::Write;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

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
    /// Run workloads on the storage engine and its peers, in temporary directories, and print a
    /// table.
    Engine(Box<engine::EngineArgs>),
}

fn main() -> ExitCode {
    let text = match Cli::parse().command {
        Command::Load(args) => load(&args),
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

fn load(args: &load::LoadArgs) -> Result<String, String> {
    // One thread, to take as little as possible from the servers on the same machine.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let report = runtime.block_on(load::run(args)).map_err(|error| error.to_string())?;
    Ok(if args.json { format!("{}\n", report.to_json()) } else { report.to_text() })
}
