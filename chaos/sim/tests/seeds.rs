//! A test for each seed that once failed, for each trial, and for some short runs of every profile.

mod runs;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial as Test};
use starling_sim::plan::Profile;
use starling_sim::trials::{TRIALS, Trial};
use starling_sim::{Settings, check};

use crate::runs::{passes, settings};

const PROFILES: [Profile; 14] = [
    Profile::All,
    Profile::Disk,
    Profile::Net,
    Profile::Clock,
    Profile::Queues,
    Profile::Calm,
    Profile::Ring,
    Profile::Topics,
    Profile::Expiry,
    Profile::Erasures,
    Profile::Jobs,
    Profile::Lists,
    Profile::Indexes,
    Profile::Machines,
];

fn main() -> ExitCode {
    let lines = include_str!("regressions/seeds.txt").lines();
    let lines = lines.filter(|line| !line.starts_with('#') && !line.is_empty());
    let mut tests = kept_runs(&lines.map(kept).collect::<Vec<_>>());
    assert!(!tests.is_empty());
    tests.extend(TRIALS.iter().map(trial_passes));
    // Without the profiles that have clients of their own.
    tests.extend(short_runs(1, &PROFILES[..7], [5, 3, 1]).take(14));
    tests.extend(short_runs(1, &[Profile::Machines], [6, 6, 6]).take(3));
    let first = std::env::var("STARLING_SEED").map_or(100, |seed| seed.parse().expect("a number"));
    // Without `jobs`, `lists` and `indexes`, whose runs are among the trials and in the program `cluster`.
    tests.extend(short_runs(first, &PROFILES[..10], [5, 3, 7]).take(20));
    if let Ok(wanted) = std::env::var("STARLING_RUNS") {
        tests.extend(wanted_runs(&wanted));
    }
    libtest_mimic::run(&Arguments::from_args(), tests).exit_code()
}

/// Reads a line of `seeds.txt`.
fn kept(line: &str) -> Settings {
    let words: Vec<&str> = line.splitn(6, ' ').collect();
    assert_eq!(words.len(), 6, "{line}");
    let number = |at: usize| words[at].parse().unwrap_or_else(|_| panic!("{line}"));
    settings(number(0), profile_named(words[1]), number(2), number(3), number(4))
}

fn profile_named(name: &str) -> Profile {
    PROFILES.into_iter().find(|it| it.to_string() == name).expect("a profile")
}

/// The group `runs`, from a profile, its first and last seed, and the seconds of each: `jobs 1..200 20`.
fn wanted_runs(wanted: &str) -> Vec<Test> {
    let words: Vec<&str> = wanted.split([' ', '.']).filter(|it| !it.is_empty()).collect();
    let [name, first, last, seconds] = words[..] else {
        panic!("expected runs such as `jobs 1..200 20`, not `{wanted}`");
    };
    let [first, last, seconds] =
        [first, last, seconds].map(|it| it.parse::<u64>().expect("a number"));
    let test = |seed: u64| {
        let nodes = [5, 3, 4][usize::try_from(seed % 3).expect("it is small")];
        seed_passes("runs", settings(seed, profile_named(name), nodes, seconds, 200))
    };
    (first..=last).map(test).collect()
}

/// The newest seed of each profile is in the group `kept`. The others are in the group `soak`, which
/// `scripts/test sim` leaves to `scripts/test soak`.
fn kept_runs(seeds: &[Settings]) -> Vec<Test> {
    let test = |(at, settings): (usize, &Settings)| {
        let is_newest = seeds[at + 1..].iter().all(|later| later.profile != settings.profile);
        seed_passes(if is_newest { "kept" } else { "soak" }, settings.clone())
    };
    seeds.iter().enumerate().map(test).collect()
}

fn short_runs(first: u64, profiles: &[Profile], sizes: [u64; 3]) -> impl Iterator<Item = Test> {
    (first..).zip(profiles.iter().cycle()).map(move |(seed, profile)| {
        let nodes = sizes[usize::try_from(seed % 3).expect("it is small")];
        seed_passes("short", settings(seed, *profile, nodes, 4, 40))
    })
}

fn seed_passes(group: &str, settings: Settings) -> Test {
    let Settings { profile, seed, duration_us, .. } = &settings;
    Test::test(format!("{group}::{profile}_{seed}_for_{}s", duration_us / 1_000_000), move || {
        passes(&settings);
        Ok(())
    })
}

/// A trial shows a deliberate bug only if its runs without one are clean.
fn trial_passes(trial: &'static Trial) -> Test {
    Test::test(format!("trial::{}", trial.name), || {
        // The variable has the last seed, or the first and the last, as in `26..50`.
        let seeds = std::env::var("STARLING_TRIAL_SEEDS").unwrap_or_else(|_| "1".to_owned());
        let (first, last) = seeds.split_once("..").unwrap_or(("1", &seeds));
        let [first, last] = [first, last].map(|it| it.parse::<u64>().expect("a number"));
        (first..=last).try_for_each(|seed| {
            check::check(&(trial.run)(seed))
                .first()
                .map_or(Ok(()), |broken| Err(format!("seed {seed}: {broken}").into()))
        })
    })
}
