//! `starling-chaos life`: its arguments and its output.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use starling_chaos::life::{self, Kind, Problem, Settings, Step};
use starling_chaos::real::workers::Library;

use super::real::{draw_seed, narrate};

#[derive(Debug, Args)]
pub(crate) struct LifeArguments {
    /// Seed of the steps and the data. Random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of steps. By default enough for every kind of step, and for over ten times as much
    /// data as the change log holds.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    steps: Option<u16>,
    /// Take these steps in this order, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STEPS", conflicts_with = "steps")]
    only: Vec<Step>,
    /// The keyspaces, separated by commas. Defaults to all.
    #[arg(long, value_enum, value_delimiter = ',')]
    keyspaces: Vec<Kind>,
    /// Size of each node's change log. Floods grow with it only up to 2, so 1024 drops nothing.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    change_log_mib: u16,
    /// Also consume, and run a shop, with the client for Python in this directory, which has the
    /// package `starling`.
    #[arg(long, value_name = "DIR")]
    python: Option<PathBuf>,
    /// The Python that runs that client. It needs httpx.
    #[arg(long, value_name = "PROGRAM", default_value = "python3")]
    interpreter: PathBuf,
    /// Also consume with the client for TypeScript in this directory, which has `package.json` and `dist`.
    #[arg(long, value_name = "DIR")]
    typescript: Option<PathBuf>,
    /// The `starling` program to run. Defaults to `STARLING_BIN`, or to the one beside this
    /// program.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Keep data and logs even if all promises held.
    #[arg(long)]
    keep: bool,
    /// Print the command with the planned steps and exit.
    #[arg(long)]
    plan: bool,
}

impl LifeArguments {
    pub(crate) fn run(self) -> ExitCode {
        let seed = self.seed.unwrap_or_else(draw_seed);
        let drawn = || Step::draw(seed, self.steps.map(usize::from));
        let is_wanted = |kind: &Kind| self.keyspaces.is_empty() || self.keyspaces.contains(kind);
        let interpreter = self.interpreter;
        let python = self.python.map(|sources| Library::Python { sources, interpreter });
        let typescript = self.typescript.map(|package| Library::TypeScript { package });
        let settings = Settings {
            seed,
            steps: if self.only.is_empty() { drawn() } else { self.only },
            keyspaces: Kind::value_variants().iter().copied().filter(is_wanted).collect(),
            change_log_mib: self.change_log_mib,
            libraries: python.into_iter().chain(typescript).collect(),
            program: self.program,
            keep: self.keep,
            narrate,
        };
        println!("{}", settings.replay(settings.steps.len()));
        if self.plan {
            return ExitCode::SUCCESS;
        }
        let Err(failure) = life::run(&settings) else {
            println!("all promises held");
            return ExitCode::SUCCESS;
        };
        println!("{failure}");
        match *failure.problem {
            Problem::Broken(_) => ExitCode::FAILURE,
            Problem::Harness(_) => ExitCode::from(2),
        }
    }
}
