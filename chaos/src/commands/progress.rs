//! `starling-chaos progress`: its arguments and its output.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use starling_chaos::real::progress::{self, Fault, ProgressSettings};

use super::real::{narrate, round_trip_ms};

#[derive(Debug, Args)]
pub(crate) struct ProgressArguments {
    /// The faults, separated by commas. They hit the nodes in turn. Defaults to all.
    #[arg(long, value_enum, value_delimiter = ',')]
    fault: Vec<Fault>,
    /// Times of a round trip between two nodes, separated by commas. Each gets a cluster of its own.
    #[arg(long, value_delimiter = ',', default_value = "0,10,40", value_parser = round_trip_ms())]
    round_trip_ms: Vec<u64>,
    /// Multiply the bounds by this number, for a busy machine.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10))]
    bounds_times: u32,
    /// The `starling` program to run. Defaults to `STARLING_BIN`, or to the one beside this
    /// program.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Keep data and logs even if the guarantee held.
    #[arg(long)]
    keep: bool,
}

impl ProgressArguments {
    pub(crate) fn run(self) -> ExitCode {
        let faults = if self.fault.is_empty() { Fault::value_variants() } else { &self.fault[..] };
        let mut has_held = true;
        for &ms in &self.round_trip_ms {
            let settings = ProgressSettings {
                faults: faults.to_vec(),
                round_trip: Duration::from_millis(ms),
                bounds_times: self.bounds_times,
                program: self.program.clone(),
                keep: self.keep,
                narrate,
            };
            let outcome = match progress::run(&settings) {
                Ok(outcome) => outcome,
                Err(error) => {
                    eprintln!("could not run: {error}");
                    return ExitCode::from(2);
                }
            };
            for violation in &outcome.violations {
                println!("{violation}\n");
            }
            println!("longest waits in ms, with {ms} ms between the nodes\n{}\n", outcome.table());
            if let Some(files) = &outcome.files {
                println!("data and logs: {}", files.display());
            }
            has_held &= outcome.violations.is_empty();
        }
        if has_held {
            println!("every request succeeded within its bound");
            return ExitCode::SUCCESS;
        }
        println!("`!` marks a wait beyond its bound, and `>` a request that never succeeded");
        println!("\"node 0\" stands for whichever node a client library chose");
        ExitCode::FAILURE
    }
}
