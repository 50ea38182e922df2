//! `starling-chaos sim` and `shrink`: run and judge simulations, and print the verdicts.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use starling_sim::check::{self, Tally, Violation};
use starling_sim::history::Reply;
use starling_sim::plan::Profile;
use starling_sim::shrink::shrink;
use starling_sim::{Run, Settings, report};

use crate::tripwire;

/// Most failing seeds that are printed.
const FAILURES_SHOWN_MAX: usize = 20;
/// A batch with this many seeds and operations gives every checker work, in every profile.
const BATCH_SEEDS_MIN: u64 = 10;
const BATCH_OPERATIONS_MIN: u64 = 50_000;

#[derive(Debug, Args)]
pub(super) struct WorldArguments {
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
    pub(super) fn settings(&self, seed: u64) -> Settings {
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
#[derive(Default)]
struct Verdict {
    /// The broken guarantees, one paragraph each; empty if all held.
    broken: Vec<String>,
    tally: Tally,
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

/// This thread's deliberate bug, as a command-line flag.
#[cfg(feature = "mutations")]
fn mutation_flag() -> String {
    use starling_mutation::{self as mutation, Mutation};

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
    show: impl FnOnce(&Run, &[Violation]),
) -> Verdict {
    tripwire::take();
    let started = thread_time();
    let ran = catch_unwind(AssertUnwindSafe(|| starling_sim::run(settings, trace)));
    let mut verdict = Verdict::default();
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
    let judgement = check::judge(&run.history);
    verdict.tally = judgement.tally;
    let violations: Vec<Violation> = judgement.violations.into_iter().map(|(_, it)| it).collect();
    verdict.broken.extend(violations.iter().map(ToString::to_string));
    verdict.took.judging = thread_time().saturating_sub(simulated);
    show(&run, &violations);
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

pub(super) fn one(
    world: &WorldArguments,
    seed: u64,
    trace: Option<&Path>,
    report: Option<&Path>,
) -> ExitCode {
    let text = match trace {
        None => None,
        Some(path) => match open(path) {
            Some(text) => Some(text),
            None => return ExitCode::from(2),
        },
    };
    let settings = world.settings(seed);
    let mut page = None;
    let verdict = judge_and_show(&settings, text, |run, violations| {
        page = report.map(|_| render(&settings, run, violations, &world.replay(seed)));
    });
    if let (Some(path), Some(page)) = (report, page)
        && let Err(error) = std::fs::write(path, page)
    {
        eprintln!("{}: {error}", path.display());
        return ExitCode::from(2);
    }
    print_tally(&verdict.tally);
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

fn print_tally(tally: &Tally) {
    println!("{tally}\n");
    let [changes, joint, switches] =
        ["changes", "joint epochs", "switches"].map(|subject| tally.judged("ring", subject));
    if changes > 0 {
        println!(
            "judged {changes} changes of the ring, {joint} joint epochs and {switches} switches\n"
        );
    }
}

fn render(
    settings: &Settings,
    Run { history, plan, .. }: &Run,
    violations: &[Violation],
    replay: &str,
) -> String {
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
        faults: &report::simulated::faults(plan, history),
        nodes: &report::simulated::nodes(plan, history),
        violations,
        settings: &text,
        replay,
    })
}

/// The results of many seeds.
#[derive(Default)]
struct Batch {
    seeds: u64,
    operations: u64,
    simulated_us: u64,
    took: Took,
    tally: Tally,
    /// The failing seeds, and what each broke first.
    failures: Vec<(u64, String)>,
}

impl Batch {
    fn add(&mut self, seed: u64, verdict: Verdict) {
        self.seeds += 1;
        self.operations += verdict.operations;
        self.simulated_us += verdict.simulated_us;
        self.took.simulating += verdict.took.simulating;
        self.took.judging += verdict.took.judging;
        self.tally.add(&verdict.tally);
        self.failures.extend(verdict.broken.into_iter().next().map(|broken| (seed, broken)));
    }

    /// The checkers that should have judged something in a batch of this size, and did not.
    fn idle(&self) -> Vec<String> {
        let is_large = BATCH_SEEDS_MIN <= self.seeds && BATCH_OPERATIONS_MIN <= self.operations;
        if is_large { self.tally.idle() } else { Vec::new() }
    }

    fn has_passed(&self) -> bool {
        self.failures.is_empty() && self.idle().is_empty()
    }
}

pub(super) fn many(world: &WorldArguments, seeds: Range<u64>, jobs: u64) -> ExitCode {
    let bar = ProgressBar::new(seeds.end - seeds.start);
    let style = "{bar:40} {pos}/{len} seeds, {msg}, {elapsed} elapsed, {eta} left";
    bar.set_style(
        ProgressStyle::with_template(style).unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    bar.set_message("0 failed");
    let (next, batch) = (AtomicU64::new(seeds.start), Mutex::new(Batch::default()));
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seeds.end <= seed {
                        return;
                    }
                    let verdict = judge(&world.settings(seed), None);
                    if let Some(first) = verdict.broken.first().and_then(|it| it.lines().next()) {
                        bar.suspend(|| println!("seed {seed}: {first}"));
                    }
                    let mut batch = batch.lock().unwrap_or_else(PoisonError::into_inner);
                    batch.add(seed, verdict);
                    bar.set_message(format!("{} failed", batch.failures.len()));
                    bar.inc(1);
                }
            });
        }
    });
    bar.finish_and_clear();
    let mut batch = batch.into_inner().unwrap_or_else(PoisonError::into_inner);
    batch.failures.sort();
    print_tally(&batch.tally);
    for (seed, broken) in batch.failures.iter().take(FAILURES_SHOWN_MAX) {
        println!("seed {seed}: {broken}");
        println!("to repeat: {}\n", world.replay(*seed));
    }
    for idle in batch.idle() {
        println!("the batch fails: {idle}");
    }
    println!(
        "{} seeds, {} failed; {} operations in {}",
        batch.seeds,
        batch.failures.len(),
        batch.operations,
        speed(batch.simulated_us, batch.took)
    );
    if batch.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

pub(super) fn make_smaller(
    world: &WorldArguments,
    seed: u64,
    runs: usize,
    trace: Option<&Path>,
) -> ExitCode {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_batch_fails_for_checkers_that_judged_nothing() {
        let passes = |seeds, operations| {
            let mut batch = Batch::default();
            (0..seeds)
                .for_each(|seed| batch.add(seed, Verdict { operations, ..Verdict::default() }));
            batch.has_passed()
        };
        assert!(passes(9, 20_000) && passes(100, 100));
        assert!(!passes(10, 5_000));
    }
}
