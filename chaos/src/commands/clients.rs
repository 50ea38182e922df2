//! `starling-chaos clients`: its arguments.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use starling_chaos::real::workers::{self, Library, WorkerSettings, Workload};

use super::real::{check_report, conclude, draw_seed, duration, narrate};

#[derive(Debug, Args)]
pub(crate) struct ClientsArguments {
    /// Use the client for Python in this directory, which has the package `starling`.
    #[arg(long, value_name = "DIR", required_unless_present = "typescript")]
    python: Option<PathBuf>,
    /// The Python that runs that client. It needs httpx.
    #[arg(long, value_name = "PROGRAM", default_value = "python3")]
    interpreter: PathBuf,
    /// Use the client for TypeScript in this directory, which has `package.json` and `dist`.
    #[arg(long, value_name = "DIR")]
    typescript: Option<PathBuf>,
    /// What each client does, separated by commas. Defaults to all but `queues` and `transactions`, which older
    /// clients and nodes lack.
    #[arg(long, value_enum, value_delimiter = ',')]
    workload: Vec<Workload>,
    /// Time under load and faults.
    #[arg(long, default_value = "1m", value_parser = duration)]
    duration: Duration,
    /// Seed of the faults. Random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// The `starling` program to run. Defaults to `STARLING_BIN`, or to the one beside this
    /// program.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Keep data and logs even if all guarantees held.
    #[arg(long)]
    keep: bool,
    /// Write an HTML report to this file. By default one is written only if a guarantee was broken.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

impl ClientsArguments {
    pub(crate) fn run(self) -> ExitCode {
        if let Err(code) = check_report(self.report.as_deref()) {
            return code;
        }
        let interpreter = self.interpreter;
        let python = self.python.map(|sources| Library::Python { sources, interpreter });
        let typescript = self.typescript.map(|package| Library::TypeScript { package });
        let is_wanted = |it: &Workload| {
            let is_new = matches!(it, Workload::Queues | Workload::Transactions);
            self.workload.contains(it) || self.workload.is_empty() && !is_new
        };
        let seed = self.seed.unwrap_or_else(draw_seed);
        let settings = WorkerSettings {
            seed,
            duration: self.duration,
            libraries: python.into_iter().chain(typescript).collect(),
            workloads: Workload::value_variants().iter().copied().filter(is_wanted).collect(),
            program: self.program,
            keep: self.keep,
            narrate,
        };
        eprintln!("seed {seed}");
        conclude(
            workers::run(&settings),
            &format!("use the same arguments and --seed {seed}"),
            self.report,
        )
    }
}
