//! Tests the checkers with deliberate bugs ([`Mutation`]): each must be found by the checker that
//! it names, in a seed of the [`Trial`] that it names.
//!
//! Invariants:
//!
//! - A seed finds a mutation only if that checker reports a violation in the run with it, and no
//!   checker does in the run without it. A panic of the simulator finds nothing.
//! - The pinned seed is tried first. Any change to a node may shift it, so other seeds follow.
//! - A mutation is set on the simulating thread, for one run.
//!
//! Needs the feature `mutations`, with which `starling` itself does not compile.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, Once, PoisonError};

use starling_mutation::{self as mutation, Mutation};

use super::{Violation, judge};
use crate::trials::{TRIALS, Trial};

/// The file with the pinned seeds.
pub const PINS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mutations.pins");
/// The command that writes it.
pub const PIN_COMMAND: &str = "cargo run -p starling-chaos --features mutations -- mutations --pin";

/// For each mutation by name, the seed that last found it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins(BTreeMap<String, u64>);

impl Pins {
    /// Reads [`PINS`]. What is missing or unreadable is not pinned, and searched for.
    pub fn read() -> Self {
        let text = std::fs::read_to_string(PINS).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        Self(lines.filter_map(|(name, seed)| Some((name.to_owned(), seed.parse().ok()?))).collect())
    }

    /// The pinned seed of a mutation.
    pub fn get(&self, mutation: Mutation) -> Option<u64> {
        self.0.get(&format!("{mutation:?}")).copied()
    }

    /// Pins a seed.
    pub fn set(&mut self, mutation: Mutation, seed: u64) {
        self.0.insert(format!("{mutation:?}"), seed);
    }
}

impl fmt::Display for Pins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "# The seed that finds each deliberate bug. Written by\n#   {PIN_COMMAND}")?;
        let mut pinned = Mutation::ALL.into_iter().filter_map(|it| Some((it, self.get(it)?)));
        pinned.try_for_each(|(mutation, seed)| writeln!(f, "{mutation:?} {seed}"))
    }
}

/// How the search for a mutation ended.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// Its checker reports this in the run of this seed.
    Found(u64, Violation),
    /// The run of this seed fails for this reason even without the mutation.
    Broken(u64, String),
    /// No seed finds it.
    Missed,
}

/// A search for mutations. It remembers the runs without one, which many of them share.
#[derive(Debug)]
pub struct Search {
    /// The seeds to try first.
    pub pins: Pins,
    seeds: u64,
    /// By trial and seed: what is wrong, if anything.
    plain: Mutex<BTreeMap<(&'static str, u64), Option<String>>>,
}

impl Search {
    /// Tries the pinned seed, and then those from 1 to `seeds`.
    pub fn new(pins: Pins, seeds: u64) -> Self {
        Self { pins, seeds, plain: Mutex::default() }
    }

    /// Searches for these mutations on `jobs` threads. The outcomes are in the same order.
    pub fn find_all(
        &self,
        mutations: &[Mutation],
        jobs: usize,
        done: impl Fn() + Sync,
    ) -> Vec<(Mutation, Outcome)> {
        let queue = Mutex::new(mutations.iter().copied().enumerate());
        let outcomes = Mutex::new(BTreeMap::new());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        std::thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(|| {
                    while let Some((index, mutation)) = next() {
                        let outcome = (mutation, self.find(mutation));
                        outcomes
                            .lock()
                            .unwrap_or_else(PoisonError::into_inner)
                            .insert(index, outcome);
                        done();
                    }
                });
            }
        });
        outcomes.into_inner().unwrap_or_else(PoisonError::into_inner).into_values().collect()
    }

    /// Searches for one mutation.
    pub fn find(&self, mutation: Mutation) -> Outcome {
        let trial = TRIALS.iter().find(|trial| trial.name == mutation.trial());
        trial.map_or(Outcome::Missed, |trial| self.find_in(trial, mutation))
    }

    fn find_in(&self, trial: &Trial, mutation: Mutation) -> Outcome {
        let pinned = self.pins.get(mutation);
        let others = (1..=self.seeds).filter(|seed| Some(*seed) != pinned);
        let found = pinned.into_iter().chain(others).find_map(|seed| {
            let mut violations = violations(trial, seed, Some(mutation))?.into_iter();
            let (_, violation) = violations.find(|(checker, _)| *checker == mutation.checker())?;
            Some((seed, violation))
        });
        let Some((seed, violation)) = found else { return Outcome::Missed };
        match self.wrong_without(trial, seed) {
            Some(what) => Outcome::Broken(seed, what),
            None => Outcome::Found(seed, violation),
        }
    }

    fn wrong_without(&self, trial: &Trial, seed: u64) -> Option<String> {
        let plain = || self.plain.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = plain().get(&(trial.name, seed)) {
            return known.clone();
        }
        let wrong = match violations(trial, seed, None) {
            Some(violations) => violations.first().map(|(_, violation)| violation.to_string()),
            None => Some("the simulator panicked".to_owned()),
        };
        plain().insert((trial.name, seed), wrong.clone());
        wrong
    }

    /// What somebody has to do about an outcome, if anything.
    pub fn advice(&self, mutation: Mutation, outcome: &Outcome) -> Option<String> {
        let (checker, trial, seeds) = (mutation.checker(), mutation.trial(), self.seeds);
        Some(match outcome {
            Outcome::Found(seed, _) if Some(*seed) == self.pins.get(mutation) => return None,
            Outcome::Found(seed, _) => {
                format!("{mutation:?}: pin seed {seed} with `{PIN_COMMAND}`")
            }
            Outcome::Broken(seed, what) => {
                format!("{mutation:?}: seed {seed} of `{trial}` fails without the bug: {what}")
            }
            Outcome::Missed => {
                format!(
                    "{mutation:?}: \"{checker}\" finds it in none of {seeds} seeds of `{trial}`"
                )
            }
        })
    }
}

/// Nodes with a bug panic again and again, and the checkers report that.
fn silence_mutated_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !Mutation::ALL.into_iter().any(mutation::is) {
                print(panic);
            }
        }));
    });
}

/// What the checkers report of a run; `None` if the simulator panicked.
fn violations(
    trial: &Trial,
    seed: u64,
    mutated: Option<Mutation>,
) -> Option<Vec<(&'static str, Violation)>> {
    silence_mutated_panics();
    let before = mutation::set(mutated);
    let history = catch_unwind(AssertUnwindSafe(|| (trial.run)(seed)));
    mutation::set(before);
    Some(judge(&history.ok()?).violations)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{History, Incident, IncidentKind};

    /// Its checker is `survival`.
    const BUG: Mutation = Mutation::PanicOnLevel;

    fn with_panic(has_panic: bool) -> History {
        let what = IncidentKind::Panicked { message: String::new() };
        let incident = Incident { at_us: 0, node: starling_clock::NodeId(1), what };
        let incidents = has_panic.then_some(incident).into_iter().collect();
        History { incidents, healed_at_us: Some(0), ..History::default() }
    }

    fn find(pinned: u64, run: fn(u64) -> History) -> Outcome {
        let mut pins = Pins::default();
        pins.set(BUG, pinned);
        let outcome = Search::new(pins, 5).find_in(&Trial { name: "test", run }, BUG);
        assert!(!mutation::is(BUG));
        outcome
    }

    #[test]
    fn the_pinned_seed_comes_first_and_others_follow() {
        let run = |seed| with_panic(mutation::is(BUG) && 3 <= seed);
        assert!(matches!(find(9, run), Outcome::Found(9, _)));
        assert!(matches!(find(2, run), Outcome::Found(3, _)));
    }

    #[test]
    fn only_the_named_checker_finds_a_bug_and_only_in_a_run_that_passes_without() {
        assert!(matches!(find(1, |_| panic!("of the simulator")), Outcome::Missed));
        assert!(matches!(find(1, |_| History::default()), Outcome::Missed), "it has not healed");
        assert!(matches!(find(1, |_| with_panic(true)), Outcome::Broken(1, _)));
    }
}
