//! G2 and G25: a key or a keyspace is what the calls on it have made it. A call that has succeeded
//! takes effect once, before it ends, and a call that was refused never does. No history shows a
//! value that was erased.
//!
//! A call whose outcome is unknown may take effect at any later time, or never. An update does so at
//! most once. Any other may do so repeatedly, since each of its attempts may be carried out.

use std::collections::BTreeSet;
use std::fmt;

use starling_sim::check::{Guarantee, Violation};

use super::{evidence, seconds};

/// A call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::real::workers) enum Deed {
    /// Each number is put into a key only once.
    Put(i64),
    /// An update that is rejected if the sum is negative. A key without a value counts as 0.
    Add(i64),
    Erase,
    Get,
    History,
    Create,
    Drop,
    /// Asks whether the keyspace exists.
    Look,
}

impl Deed {
    fn is_rejected_at(self, value: Option<i64>) -> bool {
        matches!(self, Self::Add(amount) if value.unwrap_or(0) + amount < 0)
    }

    /// A keyspace counts as a key that has a value while the keyspace exists.
    fn applied_to(self, value: Option<i64>) -> Option<i64> {
        match self {
            Self::Put(number) => Some(number),
            Self::Add(amount) if !self.is_rejected_at(value) => Some(value.unwrap_or(0) + amount),
            Self::Create => Some(0),
            Self::Erase | Self::Drop => None,
            Self::Add(_) | Self::Get | Self::History | Self::Look => value,
        }
    }
}

/// What the program was told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::real::workers) enum Outcome {
    Done,
    /// The value after the call.
    Value(Option<i64>),
    /// The values in the key's history.
    Values(Vec<i64>),
    Exists(bool),
    Rejected,
    NothingHappened,
    Unknown,
}

/// A call and its outcome.
#[derive(Clone, Debug)]
pub(in crate::real::workers) struct Step {
    pub(in crate::real::workers) deed: Deed,
    pub(in crate::real::workers) outcome: Outcome,
    pub(in crate::real::workers) from_us: u64,
    pub(in crate::real::workers) to_us: u64,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { deed, outcome, from_us, to_us } = self;
        write!(f, "{deed:?} from {} to {}: {outcome:?}", seconds(*from_us), seconds(*to_us))
    }
}

/// One way in which things may stand.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    value: Option<i64>,
    /// The calls that may still take effect.
    open: Vec<Deed>,
}

impl State {
    /// The state after a step; `None` if the step's outcome rules this state out.
    fn after(mut self, step: &Step) -> Option<Self> {
        let is_rejected = step.deed.is_rejected_at(self.value);
        let value = step.deed.applied_to(self.value);
        let is_possible = match step.outcome {
            Outcome::Unknown => {
                self.open.push(step.deed);
                return Some(self);
            }
            Outcome::NothingHappened | Outcome::Values(_) => return Some(self),
            Outcome::Done => !is_rejected,
            Outcome::Value(told) => !is_rejected && told == value,
            Outcome::Exists(told) => told == value.is_some(),
            Outcome::Rejected => is_rejected,
        };
        self.value = value;
        is_possible.then_some(self)
    }
}

/// Judges the steps on `subject`, which is a key or a keyspace.
pub(in crate::real::workers) fn check(subject: &str, steps: &[Step]) -> Option<Violation> {
    let has = |deed: Deed| steps.iter().any(|step| step.deed == deed);
    let (index, guarantee, what) = if let Some(index) = unexplained(steps) {
        let what = if has(Deed::Look) {
            "a keyspace was created or dropped by a call that had ended, or not by one that succeeded"
        } else if has(Deed::Erase) {
            "a key has lost a value that was put after its erasure, or has an erased one"
        } else {
            "an update happened though it was refused, or not exactly once though it succeeded"
        };
        (index, Guarantee::Error, what)
    } else {
        (shows_erased(steps)?, Guarantee::Erasure, "a history shows an erased value")
    };
    Some(Violation {
        guarantee,
        at_us: steps[index].to_us,
        what: format!("{what}: {subject}"),
        evidence: evidence(&steps[..=index]),
    })
}

/// The first step whose outcome no order of the open calls explains.
fn unexplained(steps: &[Step]) -> Option<usize> {
    let mut states = vec![State::default()];
    for (index, step) in steps.iter().enumerate() {
        states = with_late_effects(states).into_iter().filter_map(|it| it.after(step)).collect();
        if states.is_empty() {
            return Some(index);
        }
    }
    None
}

/// These states, and all to which their open calls lead.
fn with_late_effects(mut unvisited: Vec<State>) -> BTreeSet<State> {
    let mut reached = BTreeSet::new();
    while let Some(state) = unvisited.pop() {
        if !reached.insert(state.clone()) {
            continue;
        }
        for (at, deed) in state.open.iter().enumerate() {
            let mut open = state.open.clone();
            if matches!(deed, Deed::Add(_)) {
                open.remove(at);
            }
            unvisited.push(State { value: deed.applied_to(state.value), open });
        }
    }
    reached
}

/// The first history with a value that was acknowledged before an acknowledged erasure.
fn shows_erased(steps: &[Step]) -> Option<usize> {
    let mut stored = Vec::new();
    let mut erased = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        match (step.deed, &step.outcome) {
            (Deed::Put(number), Outcome::Done) => stored.push(number),
            (Deed::Erase, Outcome::Done) => erased.append(&mut stored),
            (_, Outcome::Values(shown)) if shown.iter().any(|it| erased.contains(it)) => {
                return Some(index);
            }
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::Deed::{Add, Create, Erase, Get, History, Look, Put};
    use super::Outcome::{Done, Exists, NothingHappened, Rejected, Unknown, Value, Values};
    use super::*;

    fn judge(calls: &[(Deed, Outcome)]) -> Option<Violation> {
        let step = |((deed, outcome), from_us): ((Deed, Outcome), u64)| Step {
            deed,
            outcome,
            from_us,
            to_us: from_us + 1,
        };
        let steps: Vec<Step> = calls.iter().cloned().zip(0..).map(step).collect();
        check("subject", &steps)
    }

    fn sale(outcome: Outcome, stock: i64) -> Option<Violation> {
        judge(&[(Add(-1), outcome), (Add(10), Value(Some(10))), (Get, Value(Some(stock)))])
    }

    #[test]
    fn a_refused_update_never_happens() {
        for outcome in [Rejected, NothingHappened] {
            assert_eq!(sale(outcome.clone(), 10), None);
            let violation = sale(outcome, 9).unwrap();
            assert!(violation.what.starts_with("an update happened"), "{violation}");
            assert_eq!(violation.evidence[2], "Get from 0.000002 s to 0.000003 s: Value(Some(9))");
        }
    }

    #[test]
    fn an_unknown_update_happens_at_any_time_but_only_once() {
        assert_eq!(sale(Unknown, 10), None);
        assert_eq!(sale(Unknown, 9), None);
        assert!(sale(Unknown, 8).is_some());
        let undone = [(Add(5), Unknown), (Get, Value(Some(5))), (Get, Value(None))];
        assert!(judge(&undone).is_some());
    }

    #[test]
    fn an_update_counts_once_and_is_rejected_only_at_its_bound() {
        assert_eq!(judge(&[(Add(5), Done), (Add(-1), Value(Some(4)))]), None);
        assert!(judge(&[(Add(5), Done), (Add(-1), Value(Some(3)))]).is_some());
        assert!(judge(&[(Add(5), Done), (Add(-1), Rejected)]).is_some());
        assert!(judge(&[(Add(-1), Done)]).is_some());
    }

    #[test]
    fn only_an_unknown_erasure_may_take_a_later_value() {
        let erase = |outcome: Outcome, value: Option<i64>| {
            judge(&[(Put(1), Done), (Erase, outcome), (Put(2), Done), (Get, Value(value))])
        };
        assert_eq!(erase(Done, Some(2)), None);
        assert_eq!(erase(Unknown, Some(2)), None);
        assert_eq!(erase(Unknown, None), None);
        assert!(erase(Done, None).unwrap().what.contains("after its erasure"));
        assert!(erase(Unknown, Some(1)).is_some());
    }

    #[test]
    fn a_history_shows_nothing_that_was_erased() {
        let shown = |put: Outcome, erase: Outcome| {
            judge(&[(Put(1), put), (Erase, erase), (Put(2), Done), (History, Values(vec![1, 2]))])
        };
        assert_eq!(shown(Done, Done).unwrap().guarantee, Guarantee::Erasure);
        assert_eq!(shown(Unknown, Done), None);
        assert_eq!(shown(Done, Unknown), None);
    }

    #[test]
    fn a_keyspace_stays_as_the_last_call_left_it() {
        let look = |first: (Deed, Outcome), second: Deed, exists: bool| {
            judge(&[first, (second, Done), (Look, Exists(exists))])
        };
        assert_eq!(look((Deed::Drop, Done), Create, true), None);
        assert_eq!(look((Deed::Drop, Unknown), Create, false), None);
        assert!(look((Deed::Drop, Done), Create, false).unwrap().what.starts_with("a keyspace"));
        assert!(look((Create, Done), Deed::Drop, true).is_some());
    }
}
