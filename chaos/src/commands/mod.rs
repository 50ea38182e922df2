//! The commands of `starling-chaos`, and their arguments.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this is the command line")]

mod clients;
mod life;
#[cfg(feature = "mutations")]
mod mutations;
mod progress;
mod real;
mod simulated;

use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use simulated::{WorldArguments, make_smaller, many, one};

/// Test Starling's guarantees under faults, on simulated and on real clusters.
#[derive(Debug, Parser)]
#[command(version, about)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run real nodes on this machine under load and faults, and check the guarantees.
    Run(real::RunArguments),
    /// Call real nodes with the clients for Python and TypeScript while requests are held up and
    /// nodes freeze or die, and check the guarantees.
    Clients(clients::ClientsArguments),
    /// Take real nodes through years of writes, maintenance and faults in minutes, and compare them
    /// after each step with a model of what they have acknowledged.
    Life(life::LifeArguments),
    /// Measure how long each kind of request waits while one of three real nodes has a fault, and
    /// check the bounds of G26.
    Progress(progress::ProgressArguments),
    /// Put load on your own cluster and check the guarantees while you cause faults. Uses keyspaces
    /// of its own and drops them at the end.
    Verify(real::VerifyArguments),
    /// Play regression scenarios on real nodes: failures that must not happen again.
    Scenario(real::ScenarioArguments),
    /// Run real nodes with each deliberate bug, and print a Markdown table of the bugs found.
    #[cfg(feature = "mutations")]
    Mutants(mutations::MutantArguments),
    /// Simulate clusters under faults, for one seed or many, and check the guarantees.
    ///
    /// Prints what each checker judged and excused. A batch of at least 10 seeds and 50,000
    /// operations also fails if a checker judged nothing.
    Sim {
        #[command(flatten)]
        world: WorldArguments,
        /// Seed of the run.
        #[arg(long, required_unless_present = "seeds")]
        seed: Option<u64>,
        /// Range of seeds, including the last: `1..1000`.
        #[arg(long, value_parser = parse_seeds, conflicts_with_all = ["seed", "trace"])]
        seeds: Option<Range<u64>>,
        /// Number of threads.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1024))]
        jobs: u64,
        /// Write a trace to this file, one line per event.
        #[arg(long)]
        trace: Option<PathBuf>,
        /// Write an HTML report to this file: faults, nodes, latencies and broken guarantees over
        /// time.
        #[arg(long, conflicts_with = "seeds")]
        report: Option<PathBuf>,
        /// Run with this deliberate bug; `mutations` lists the names.
        #[cfg(feature = "mutations")]
        #[arg(long, conflicts_with = "seeds", value_parser = parse_mutation)]
        mutation: Option<starling_mutation::Mutation>,
    },
    /// Print the faults of a run without running it.
    Plan {
        #[command(flatten)]
        world: WorldArguments,
        /// Seed of the run.
        #[arg(long)]
        seed: u64,
    },
    /// Simulate with each deliberate bug, and print a Markdown table of the seeds that find them.
    #[cfg(feature = "mutations")]
    Mutations(mutations::MutationArguments),
    /// Find fewer and shorter faults with which a failing seed still fails.
    Shrink {
        #[command(flatten)]
        world: WorldArguments,
        /// Seed of the failing run.
        #[arg(long)]
        seed: u64,
        /// Maximum number of runs.
        #[arg(long, default_value_t = 200)]
        runs: usize,
        /// Write the trace of the smallest failing run to this file.
        #[arg(long)]
        trace: Option<PathBuf>,
    },
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        match self.command {
            Command::Run(arguments) => arguments.run(),
            Command::Clients(arguments) => arguments.run(),
            Command::Life(arguments) => arguments.run(),
            Command::Progress(arguments) => arguments.run(),
            Command::Verify(arguments) => arguments.run(),
            Command::Scenario(arguments) => arguments.run(),
            #[cfg(feature = "mutations")]
            Command::Mutants(arguments) => arguments.run(),
            #[cfg(feature = "mutations")]
            Command::Sim { world, seed: Some(seed), trace, report, mutation, .. } => {
                // This thread only simulates, and then ends.
                starling_mutation::set(mutation);
                one(&world, seed, trace.as_deref(), report.as_deref())
            }
            #[cfg(not(feature = "mutations"))]
            Command::Sim { world, seed: Some(seed), trace, report, .. } => {
                one(&world, seed, trace.as_deref(), report.as_deref())
            }
            Command::Sim { world, seeds, jobs, .. } => many(&world, seeds.unwrap_or(0..0), jobs),
            Command::Plan { world, seed } => {
                for fault in world.settings(seed).plan().faults {
                    println!("{fault}");
                }
                ExitCode::SUCCESS
            }
            #[cfg(feature = "mutations")]
            Command::Mutations(arguments) => arguments.run(),
            Command::Shrink { world, seed, runs, trace } => {
                make_smaller(&world, seed, runs, trace.as_deref())
            }
        }
    }
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let wrong = || format!("{text:?} is not `first..last`");
    let (first, last) = text.split_once("..").ok_or_else(wrong)?;
    let first: u64 = first.parse().map_err(|_| wrong())?;
    let last: u64 = last.parse().map_err(|_| wrong())?;
    let end = last.checked_add(1).ok_or_else(wrong)?;
    if end <= first { Err(wrong()) } else { Ok(first..end) }
}

#[cfg(feature = "mutations")]
fn parse_mutation(name: &str) -> Result<starling_mutation::Mutation, String> {
    let mut all = starling_mutation::Mutation::ALL.into_iter();
    all.find(|it| format!("{it:?}") == name).ok_or_else(|| format!("{name:?} is not a mutation"))
}
