//! [`Tally`]: what each checker judged, and what it excused and why.
//!
//! A checker that excuses everything passes every run. The tally makes that visible.

use std::collections::BTreeMap;
use std::fmt;

use super::CHECKERS;

/// A subject that was excused this often and never judged is not just rare.
const EXCUSED_MANY: u64 = 1_000;
/// Only clients of real processes record what this checker needs.
const NOT_SIMULATED: &str = "consumers";
/// These checkers have subjects only in trials, or in runs with their keyspaces.
const OPTIONAL: [&str; 10] = [
    "topics",
    "expiry",
    "indexes",
    "erasure",
    "sink",
    "due",
    "queues",
    "transactions",
    "seals",
    "progress",
];

/// Why the contract does not hold a node to something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Excuse {
    /// Replicas may have lost the event within the contract (G1).
    Lost,
    /// So many disks were replaced at once that the others are no majority (G7).
    LogLost,
    /// The disk that would tell was replaced or damaged.
    DiskGone,
    /// Retention may have dropped it (G8, G11), or a delete below a floor hid it (G10).
    Expired,
    /// The node has dropped the partition when the ring changed (G12).
    Moved,
    /// Its keyspace was dropped (G10).
    Dropped,
    /// The level promises nothing, or the answer said `late` or `superseded`.
    NotPromised,
    /// A node had restarted, or more than one clock was wrong (G5).
    Clocks,
    /// Nodes or other clients write to the keyspace, and their writes are not recorded.
    OtherWriters,
    /// The cluster did not heal, which is a violation of its own.
    Unhealed,
}

impl Excuse {
    /// This excuse, if it applies.
    pub(crate) fn when(self, applies: bool) -> Option<Self> {
        applies.then_some(self)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Lost => "may be lost",
            Self::LogLost => "log lost",
            Self::DiskGone => "disk gone",
            Self::Expired => "retention",
            Self::Moved => "moved",
            Self::Dropped => "keyspace dropped",
            Self::NotPromised => "not promised",
            Self::Clocks => "restarts or clocks",
            Self::OtherWriters => "other writers",
            Self::Unhealed => "not healed",
        }
    }
}

/// How often one kind of thing was judged and excused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Count {
    judged: u64,
    excused: BTreeMap<Excuse, u64>,
}

impl Count {
    pub(super) fn add(&mut self, excuse: Option<Excuse>, count: u64) {
        match excuse {
            None => self.judged += count,
            Some(excuse) => *self.excused.entry(excuse).or_default() += count,
        }
    }
}

/// The counts of one checker, by subject.
pub(super) type Counts = BTreeMap<&'static str, Count>;

/// What the checkers judged and excused, in one run or many. It displays as a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub(super) checkers: BTreeMap<&'static str, Counts>,
}

impl Tally {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (checker, counts) in &other.checkers {
            for (subject, count) in counts {
                let sum = self.checkers.entry(checker).or_default().entry(subject).or_default();
                sum.add(None, count.judged);
                count.excused.iter().for_each(|(excuse, count)| sum.add(Some(*excuse), *count));
            }
        }
    }

    /// How often a checker judged a subject.
    pub fn judged(&self, checker: &str, subject: &str) -> u64 {
        self.counts(checker).filter(|(it, _)| *it == subject).map(|(_, it)| it.judged).sum()
    }

    /// Names the checkers of simulated runs that judged nothing, and the subjects that were always
    /// excused.
    pub fn idle(&self) -> Vec<String> {
        let mut idle = Vec::new();
        for (checker, _) in CHECKERS.into_iter().filter(|(name, _)| *name != NOT_SIMULATED) {
            if OPTIONAL.contains(&checker) && self.counts(checker).next().is_none() {
                continue;
            }
            if self.counts(checker).all(|(_, count)| count.judged == 0) {
                idle.push(format!("the checker \"{checker}\" judged nothing"));
                continue;
            }
            for (subject, Count { judged, excused }) in self.counts(checker) {
                if *judged == 0 && EXCUSED_MANY <= excused.values().sum() {
                    idle.push(format!("the checker \"{checker}\" excused all {subject}"));
                }
            }
        }
        idle
    }

    fn counts(&self, checker: &str) -> impl Iterator<Item = (&'static str, &Count)> {
        self.checkers.get(checker).into_iter().flatten().map(|(subject, count)| (*subject, count))
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:18} {:28} {:>9}  excused", "checker", "subject", "judged")?;
        for (checker, _) in CHECKERS {
            if self.counts(checker).next().is_none() {
                write!(f, "\n{checker:18} {:28} {:>9}", "-", 0)?;
            }
            for (subject, Count { judged, excused }) in self.counts(checker) {
                write!(f, "\n{checker:18} {subject:28} {judged:>9}")?;
                for (index, (excuse, count)) in excused.iter().enumerate() {
                    write!(f, "{} {count} {}", if index == 0 { " " } else { "," }, excuse.name())?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(
        tally: &mut Tally,
        (checker, subject): (&'static str, &'static str),
        excuse: Option<Excuse>,
        count: u64,
    ) {
        tally.checkers.entry(checker).or_default().entry(subject).or_default().add(excuse, count);
    }

    #[test]
    fn who_judges_nothing_is_named() {
        let mut tally = Tally::default();
        for (checker, _) in
            CHECKERS.into_iter().filter(|(name, _)| !["groups", NOT_SIMULATED].contains(name))
        {
            count(&mut tally, (checker, "things"), None, 1);
        }
        count(&mut tally, ("groups", "reads"), Some(Excuse::Lost), 3);
        count(&mut tally, ("one log", "rare events"), Some(Excuse::Lost), 1);
        count(&mut tally, ("one log", "events"), Some(Excuse::Lost), EXCUSED_MANY);
        let idle =
            ["the checker \"one log\" excused all events", "the checker \"groups\" judged nothing"];
        assert_eq!(tally.idle(), idle);

        let mut other = Tally::default();
        count(&mut other, ("groups", "reads"), None, 2);
        count(&mut other, ("one log", "events"), None, 1);
        tally.add(&other);
        assert_eq!(tally.idle(), [""; 0]);
        assert_eq!(tally.judged("groups", "reads"), 2);
        assert!(tally.to_string().contains(" 2  3 may be lost"), "{tally}");
    }
}
