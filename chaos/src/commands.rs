//! The commands of `starling-chaos`: their arguments and their output.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this is the command line")]

use std::fs::File;
use std::io::{BufWriter, Write};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use starling_sim::check::{self, Violation};
use starling_sim::history::{History, Reply};
use starling_sim::plan::Profile;
use starling_sim::shrink::shrink;
use starling_sim::{Settings, report};

use crate::{real_commands, tripwire};

/// Most failing seeds that are printed.
const FAILURES_SHOWN_MAX: usize = 20;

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
    Run(real_commands::RunArguments),
    /// Put load on your own cluster and check the guarantees while you cause faults. Uses keyspaces
    /// of its own and drops them at the end.
    Verify(real_commands::VerifyArguments),
    /// Replay incidents that users had, on real nodes, and check that none happens again.
    Scenario(real_commands::ScenarioArguments),
    /// Run real nodes with each deliberate bug, and print a Markdown table of the bugs found.
    #[cfg(feature = "mutations")]
    Mutants(real_commands::MutantArguments),
    /// Simulate clusters under faults, for one seed or many, and check the guarantees.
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
        mutation: Option<starling_clock::mutation::Mutation>,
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
    Mutations {
        /// Number of seeds to try per bug.
        #[arg(long, default_value_t = 200)]
        seeds: u64,
        /// Number of threads.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1024))]
        jobs: u64,
        /// Only try bugs whose names contain this text.
        #[arg(long, default_value = "")]
        only: String,
    },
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

#[derive(Debug, Args)]
struct WorldArguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    nodes: u64,
    /// Simulated time under load and faults.
    #[arg(long, default_value = "20s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Kinds of faults.
    #[arg(long, value_enum, default_value_t = Profile::All)]
    profile: Profile,
    /// Operations per simulated second and node.
    #[arg(long, default_value_t = 200)]
    rate: u64,
}

impl WorldArguments {
    fn settings(&self, seed: u64) -> Settings {
        Settings {
            seed,
            nodes: self.nodes,
            duration_us: u64::try_from(self.duration.as_micros()).unwrap_or(u64::MAX / 4),
            profile: self.profile,
            operations_per_second: self.rate,
            plan: None,
        }
    }

    fn replay(&self, seed: u64) -> String {
        let Self { nodes, duration, profile, rate } = self;
        let duration = humantime::format_duration(*duration).to_string().replace(' ', "");
        format!(
            "starling-chaos sim --seed {seed} --nodes {nodes} --duration {duration} --profile {profile} --rate {rate}{}",
            mutation_flag()
        )
    }
}

/// The result of one seed.
struct Verdict {
    /// The broken guarantees, one paragraph each; empty if all held.
    broken: Vec<String>,
    trace_hash: u64,
    events: u64,
    operations: u64,
    acked: u64,
    simulated_us: u64,
    /// Processor time of the simulation, and of judging it.
    took: Took,
}

/// Processor time of this thread.
#[derive(Clone, Copy, Default)]
struct Took {
    simulating: Duration,
    judging: Duration,
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        match self.command {
            Command::Run(arguments) => arguments.run(),
            Command::Verify(arguments) => arguments.run(),
            Command::Scenario(arguments) => arguments.run(),
            #[cfg(feature = "mutations")]
            Command::Mutants(arguments) => arguments.run(),
            #[cfg(feature = "mutations")]
            Command::Sim { world, seed: Some(seed), trace, report, mutation, .. } => {
                // This thread only simulates, and then ends.
                starling_clock::mutation::set(mutation);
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
            Command::Mutations { seeds, jobs, only } => mutations(seeds, jobs, &only),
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
fn parse_mutation(name: &str) -> Result<starling_clock::mutation::Mutation, String> {
    let mut all = starling_clock::mutation::Mutation::ALL.into_iter();
    all.find(|it| format!("{it:?}") == name).ok_or_else(|| format!("{name:?} is not a mutation"))
}

/// This thread's deliberate bug, as a command-line flag.
#[cfg(feature = "mutations")]
fn mutation_flag() -> String {
    use starling_clock::mutation::{self, Mutation};

    let mutation = Mutation::ALL.into_iter().find(|it| mutation::is(*it));
    mutation.map_or_else(String::new, |it| format!(" --mutation {it:?}"))
}

#[cfg(not(feature = "mutations"))]
fn mutation_flag() -> &'static str {
    ""
}

fn open(path: &Path) -> Option<Box<dyn Write + Send>> {
    match File::create(path) {
        Ok(file) => Some(Box::new(BufWriter::new(file))),
        Err(error) => {
            eprintln!("{}: {error}", path.display());
            None
        }
    }
}

/// Simulates a run and judges it.
fn judge(settings: &Settings, trace: Option<Box<dyn Write + Send>>) -> Verdict {
    judge_and_show(settings, trace, |_, _| {})
}

/// Simulates a run, judges it, and writes the report.
fn judge_and_show(
    settings: &Settings,
    trace: Option<Box<dyn Write + Send>>,
    show: impl FnOnce(&History, &[Violation]),
) -> Verdict {
    tripwire::take();
    let started = thread_time();
    let ran = catch_unwind(AssertUnwindSafe(|| starling_sim::run(settings, trace)));
    let mut verdict = Verdict {
        broken: Vec::new(),
        trace_hash: 0,
        events: 0,
        operations: 0,
        acked: 0,
        simulated_us: 0,
        took: Took::default(),
    };
    let simulated = thread_time();
    verdict.took.simulating = simulated.saturating_sub(started);
    let Ok(run) = ran else {
        verdict.broken.push("the simulator panicked (see above)".to_owned());
        return verdict;
    };
    if tripwire::take() > 0 {
        verdict.broken.push("the simulation read the system's clock or randomness".to_owned());
    }
    if !run.trace_written {
        verdict.broken.push("the trace could not be written".to_owned());
    }
    let violations = check::check(&run.history);
    verdict.broken.extend(violations.iter().map(ToString::to_string));
    verdict.took.judging = thread_time().saturating_sub(simulated);
    show(&run.history, &violations);
    let answered = run
        .history
        .operations
        .iter()
        .filter(|it| !matches!(it.reply, Reply::None | Reply::Error { .. }));
    verdict.acked = answered.count() as u64;
    verdict.operations = run.history.operations.len() as u64;
    (verdict.trace_hash, verdict.events) = (run.trace_hash, run.events);
    verdict.simulated_us = run.simulated_us;
    verdict
}

fn one(world: &WorldArguments, seed: u64, trace: Option<&Path>, report: Option<&Path>) -> ExitCode {
    let text = match trace {
        None => None,
        Some(path) => match open(path) {
            Some(text) => Some(text),
            None => return ExitCode::from(2),
        },
    };
    let settings = world.settings(seed);
    let mut page = None;
    let verdict = judge_and_show(&settings, text, |history, violations| {
        page = report.map(|_| render(&settings, history, violations, &world.replay(seed)));
    });
    if let (Some(path), Some(page)) = (report, page)
        && let Err(error) = std::fs::write(path, page)
    {
        eprintln!("{}: {error}", path.display());
        return ExitCode::from(2);
    }
    for broken in &verdict.broken {
        println!("{broken}\n");
    }
    println!(
        "seed {seed}: {} operations, {} succeeded, {} events, trace {:016x}, {}",
        verdict.operations,
        verdict.acked,
        verdict.events,
        verdict.trace_hash,
        speed(verdict.simulated_us, verdict.took)
    );
    if verdict.broken.is_empty() {
        println!("all guarantees held");
        return ExitCode::SUCCESS;
    }
    println!("to repeat this run: {}", world.replay(seed));
    ExitCode::FAILURE
}

fn render(
    settings: &Settings,
    history: &History,
    violations: &[Violation],
    replay: &str,
) -> String {
    let plan = settings.plan();
    let text = format!(
        "simulated, seed {}, {} nodes, {} s under load, profile {}, {} operations per second and node",
        settings.seed,
        settings.nodes,
        settings.duration_us / 1_000_000,
        settings.profile,
        settings.operations_per_second
    );
    report::render(&report::Run {
        history,
        faults: &report::simulated::faults(&plan, history),
        nodes: &report::simulated::nodes(&plan, history),
        violations,
        settings: &text,
        replay,
    })
}

fn many(world: &WorldArguments, seeds: Range<u64>, jobs: u64) -> ExitCode {
    let bar = ProgressBar::new(seeds.end - seeds.start);
    let style = "{bar:40} {pos}/{len} seeds, {msg}, {elapsed} elapsed, {eta} left";
    bar.set_style(
        ProgressStyle::with_template(style).unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    bar.set_message("0 failed");
    let next = AtomicU64::new(seeds.start);
    let operations = AtomicU64::new(0);
    let sum: Mutex<(u64, Took)> = Mutex::default();
    let failures: Mutex<Vec<(u64, Vec<String>)>> = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seeds.end <= seed {
                        return;
                    }
                    let verdict = judge(&world.settings(seed), None);
                    if let Ok(mut sum) = sum.lock() {
                        sum.0 += verdict.simulated_us;
                        sum.1.simulating += verdict.took.simulating;
                        sum.1.judging += verdict.took.judging;
                    }
                    operations.fetch_add(verdict.operations, Ordering::Relaxed);
                    if !verdict.broken.is_empty()
                        && let Ok(mut failures) = failures.lock()
                    {
                        let first = verdict.broken[0].lines().next().unwrap_or_default();
                        bar.suspend(|| println!("seed {seed}: {first}"));
                        failures.push((seed, verdict.broken));
                        bar.set_message(format!("{} failed", failures.len()));
                    }
                    bar.inc(1);
                }
            });
        }
    });
    bar.finish_and_clear();
    let mut failures = failures.into_inner().unwrap_or_default();
    failures.sort();
    for (seed, broken) in failures.iter().take(FAILURES_SHOWN_MAX) {
        println!("seed {seed}: {}", broken.first().map_or("", String::as_str));
        println!("to repeat: {}\n", world.replay(*seed));
    }
    let (simulated_us, took) = sum.into_inner().unwrap_or_default();
    println!(
        "{} seeds, {} failed; {} operations in {}",
        seeds.end - seeds.start,
        failures.len(),
        operations.into_inner(),
        speed(simulated_us, took)
    );
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn make_smaller(world: &WorldArguments, seed: u64, runs: usize, trace: Option<&Path>) -> ExitCode {
    let settings = world.settings(seed);
    let first = judge(&settings, None);
    let Some(broken) = first.broken.first() else {
        println!("seed {seed} does not fail");
        return ExitCode::from(2);
    };
    // A run that breaks another guarantee does not count.
    let kind = broken.split(':').next().unwrap_or_default().to_owned();
    let bar = ProgressBar::new_spinner();
    let fails = |settings: &Settings| {
        judge(settings, None).broken.iter().any(|broken| broken.starts_with(&kind))
    };
    let small = shrink(&settings, runs, fails, |faults| {
        bar.set_message(format!("{faults} faults left"));
        bar.tick();
    });
    bar.finish_and_clear();
    for broken in judge(&small, trace.and_then(open)).broken {
        println!("{broken}\n");
    }
    let faults = small.plan().faults;
    println!("{} of {} faults are needed to fail:", faults.len(), settings.plan().faults.len());
    for fault in faults {
        println!("{fault}");
    }
    ExitCode::FAILURE
}

/// Tests the checkers with every mutation.
#[cfg(feature = "mutations")]
fn mutations(seeds: u64, jobs: u64, only: &str) -> ExitCode {
    use check::mutations::{EXPERIMENTS, Found};

    let name = |index: usize| format!("{:?}", EXPERIMENTS[index].mutation);
    let wanted: Vec<usize> =
        (0..EXPERIMENTS.len()).filter(|&index| name(index).contains(only)).collect();
    let bar = ProgressBar::new(wanted.len() as u64);
    let next = AtomicU64::new(0);
    let results: Mutex<Vec<(usize, Option<Found>)>> = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let at = usize::try_from(next.fetch_add(1, Ordering::Relaxed));
                    let Some(&index) = at.ok().and_then(|at| wanted.get(at)) else { return };
                    let found = EXPERIMENTS[index].find(1..=seeds);
                    if let Ok(mut results) = results.lock() {
                        results.push((index, found));
                    }
                    bar.inc(1);
                }
            });
        }
    });
    bar.finish_and_clear();
    let mut results = results.into_inner().unwrap_or_default();
    results.sort_by_key(|(index, _)| *index);
    println!("| mutation | bug | profile | first seed | found as |");
    println!("|---|---|---|---|---|");
    for (index, found) in &results {
        let (experiment, name) = (&EXPERIMENTS[*index], name(*index));
        let (seed, guarantee) = found.as_ref().map_or_else(
            || (format!("none of {seeds}"), "not found".to_owned()),
            |found| (found.seed.to_string(), format!("{}: {}", found.guarantee, found.what)),
        );
        println!(
            "| `{name}` | {} | {} | {seed} | {guarantee} |",
            experiment.bug, experiment.profile
        );
    }
    let missed = results.iter().any(|(_, found)| found.is_none()) || results.is_empty();
    if missed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

#[expect(clippy::cast_precision_loss, reason = "for people")]
fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

/// Describes the speed of the simulation, and the time for judging it.
fn speed(simulated_us: u64, took: Took) -> String {
    let simulated = seconds(simulated_us);
    let Took { simulating, judging } = took;
    let rate = simulated / simulating.as_secs_f64();
    format!(
        "{simulated:.1} simulated seconds, {rate:.0} in a second of processor time ({:.2} s; judging took {:.2} s)",
        simulating.as_secs_f64(),
        judging.as_secs_f64()
    )
}

/// Processor time of this thread, for the speed in the summary.
fn thread_time() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
}
