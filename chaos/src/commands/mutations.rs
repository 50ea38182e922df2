//! `starling-chaos mutations` and `mutants`: do the checkers find the deliberate bugs, in the
//! simulator and on real processes?

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use starling_chaos::real::nemesis::Kind;
use starling_chaos::real::workload::WorkloadKind;
use starling_chaos::real::{Settings, run};
use starling_mutation::Mutation;
use starling_sim::check::mutations::{Outcome, PINS, Pins, Search};

#[derive(Debug, Args)]
pub(crate) struct MutationArguments {
    /// Number of seeds to try per bug, after the pinned one.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Number of threads.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: u16,
    /// Only try bugs whose names contain this text.
    #[arg(long, default_value = "")]
    only: String,
    /// Write the seeds that find the bugs to the source tree, for the tests to try first.
    #[arg(long)]
    pin: bool,
}

impl MutationArguments {
    pub(crate) fn run(self) -> ExitCode {
        let is_wanted = |mutation: &Mutation| format!("{mutation:?}").contains(&self.only);
        let wanted: Vec<_> = Mutation::ALL.into_iter().filter(is_wanted).collect();
        let bar = ProgressBar::new(wanted.len() as u64);
        let mut search = Search::new(Pins::read(), self.seeds);
        let outcomes = search.find_all(&wanted, self.jobs.into(), || bar.inc(1));
        bar.finish_and_clear();
        println!("| mutation | bug | trial | seed | found as |\n|---|---|---|---|---|");
        for (mutation, outcome) in &outcomes {
            let found = match outcome {
                Outcome::Found(seed, it) => format!("{seed} | {}: {}", it.guarantee, it.what),
                Outcome::Broken(seed, _) => format!("{seed} | fails without the bug"),
                Outcome::Missed => format!("none of {} | not found", self.seeds),
            };
            println!("| `{mutation:?}` | {} | {} | {found} |", mutation.bug(), mutation.trial());
            if let (true, Outcome::Found(seed, _)) = (self.pin, outcome) {
                search.pins.set(*mutation, *seed);
            }
        }
        for advice in outcomes.iter().filter_map(|(it, outcome)| search.advice(*it, outcome)) {
            eprintln!("{advice}");
        }
        if self.pin
            && let Err(error) = std::fs::write(PINS, search.pins.to_string())
        {
            eprintln!("{PINS}: {error}");
            return ExitCode::from(2);
        }
        let are_found = outcomes.iter().all(|(_, outcome)| matches!(outcome, Outcome::Found(..)));
        if are_found && !outcomes.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

#[derive(Debug, Args)]
pub(crate) struct MutantArguments {
    /// Number of seeds to try per bug.
    #[arg(long, default_value_t = 3)]
    seeds: u64,
    /// Only try bugs whose names contain one of these texts, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "")]
    only: Vec<String>,
    /// Time under load and faults.
    #[arg(long, default_value = "40s", value_parser = humantime::parse_duration)]
    duration: Duration,
}

impl MutantArguments {
    pub(crate) fn run(self) -> ExitCode {
        let own = std::env::current_exe().unwrap_or_default();
        let mut missed = false;
        println!("| mutation | bug | seed | found as |\n|---|---|---|---|");
        for mutation in Mutation::ALL {
            let name = format!("{mutation:?}");
            if !self.only.iter().any(|wanted| name.contains(wanted.as_str())) {
                continue;
            }
            let (nodes, kinds) = match mutation.trial() {
                "clocks"
                | "slow_clock"
                | "old_versions"
                | "restart_in_the_past"
                | "missed_version" => (5, vec![Kind::Kill, Kind::Clock]),
                // Any two of three nodes are a quorum for every key.
                "moved_disk" | "new_disk_alone" | "lost_vote" => (3, vec![Kind::Wipe]),
                _ => (5, vec![Kind::Kill, Kind::Pause, Kind::Partition, Kind::Clock, Kind::Wipe]),
            };
            let found = (1..=self.seeds).find_map(|seed| {
                let settings = Settings {
                    seed,
                    nodes,
                    duration: self.duration,
                    workloads: WorkloadKind::value_variants().to_vec(),
                    kinds: kinds.clone(),
                    round_trip: Duration::ZERO,
                    clients: 12,
                    rate: 100,
                    program: Some(own.with_file_name("starling-mutant")),
                    environment: vec![("STARLING_MUTATION".to_owned(), name.clone())],
                    keep: false,
                    narrate: |_| (),
                };
                let verdict =
                    run(&settings).inspect_err(|error| eprintln!("{name}: {error}")).ok()?;
                if let Some(files) = &verdict.files {
                    // It failed on purpose, so nobody needs the files.
                    let _ = std::fs::remove_dir_all(files);
                }
                let first = verdict.violations.first()?;
                Some((seed, format!("{}: {}", first.guarantee, first.what)))
            });
            missed |= found.is_none();
            let (seed, found) = found.map_or_else(
                || (format!("none of {}", self.seeds), "not found".to_owned()),
                |(seed, found)| (seed.to_string(), found),
            );
            println!("| `{name}` | {} | {seed} | {found} |", mutation.bug());
        }
        if missed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }
}
