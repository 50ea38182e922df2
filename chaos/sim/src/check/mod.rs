//! The checkers: what `GUARANTEES.md` promises, one property per file, each a pure function of a
//! [`History`].
//!
//! Invariants:
//!
//! - A checker sees only the history, so the same checkers judge simulated clusters and real
//!   processes.
//! - Reads and writes are ordered by the recorder's true time, never by stamps: the stamps are
//!   under test.
//! - Every exemption has a name, in [`Facts`] or in the checker, with the sentence of the contract
//!   that allows it. It excuses single events, never a whole log or run, and the [`Tally`] counts
//!   it.
//! - The tests of every checker have a history that passes and one that fails, and every checker
//!   of the simulator finds a deliberate bug (`docs/internals/testing.md`).

mod appends;
mod bounds;
mod clock;
mod conditional;
mod consumers;
mod convergence;
mod damage;
mod due;
mod durability;
mod erasure;
mod errors;
mod evidence;
mod expiry;
mod facts;
mod gaps;
mod groups;
mod indexes;
mod local_log;
mod logs;
mod losses;
mod membership;
#[cfg(feature = "mutations")]
pub mod mutations;
mod one_log;
mod placement;
mod progress;
mod protocol;
mod queues;
mod reads;
mod resurrection;
mod retention;
mod ring;
mod seals;
pub mod serializable;
mod session;
mod sink;
mod subscriptions;
mod survival;
mod tally;
#[cfg(test)]
pub(crate) mod testing;
mod topics;
mod transactions;
mod transfers;
mod union;
mod versions;
mod winner;

use std::fmt;

use crate::history::History;

pub use facts::Facts;
use tally::Excuse;
pub use tally::Tally;

/// Violations reported per checker: the first ones say what is wrong, the rest only repeat it.
const REPORTED_MAX: usize = 5;

/// A guarantee that can be broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    /// G1: acknowledged writes survive.
    Ack,
    /// G2: errors are true.
    Error,
    /// G3: reads are not stale.
    Read,
    /// G4: no write loses silently.
    Conflict,
    /// G5: wrong clocks do no harm.
    Clock,
    /// G6: the change log of one node.
    LocalChanges,
    /// G7, as far as the union of the local change logs shows it.
    MergedChanges,
    /// G7: one log for each partition.
    OneLog,
    /// G8: consumers skip nothing silently.
    Gap,
    /// G9: sessions are ordered.
    Session,
    /// G10: deletes are final.
    Delete,
    /// G11: histories are complete.
    History,
    /// G12: all nodes serve one ring, also while it changes.
    Membership,
    /// G13: nothing crashes a node.
    Survival,
    /// G14: damage is not served.
    Disk,
    /// G15: conditional writes happen only over what they expect.
    Conditional,
    /// G16: committed offsets of groups stay.
    Groups,
    /// G18: the records of producers are in their logs, once and in order.
    Producers,
    /// G19: appends are whole.
    Append,
    /// G21: values expire on time, with one event in the log.
    Expiry,
    /// G22: only its own keyspace takes records from a log.
    Retention,
    /// G24: a query of an index returns the rows that match.
    Index,
    /// G25: erased values are gone.
    Erasure,
    /// G26: requests succeed soon while a majority is sound.
    Progress,
    /// G27: a consumer ends with what a scan shows.
    Sink,
    /// G28: a queue hands out every write, and never after it was acknowledged.
    Queues,
    /// G29: transactions are strictly serializable.
    Transactions,
    /// G30: a value is a job at its due time, unless its key was written again.
    Due,
    /// G32: once a keyspace is read-only or ordered, its logs have all earlier writes.
    Seal,
    /// G1: all home replicas have everything in the end.
    Convergence,
    /// G13: memory is bounded.
    Memory,
}

impl Guarantee {
    /// The name in `GUARANTEES.md`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ack => "G1 Ack",
            Self::Error => "G2 Error",
            Self::Read => "G3 Read",
            Self::Conflict => "G4 Conflict",
            Self::Clock => "G5 Clock",
            Self::LocalChanges => "G6 Local changes",
            Self::MergedChanges => "G7 Merged changes",
            Self::OneLog => "G7 One log",
            Self::Gap => "G8 Gap",
            Self::Session => "G9 Session",
            Self::Delete => "G10 Delete",
            Self::History => "G11 History",
            Self::Membership => "G12 Membership",
            Self::Survival => "G13 Bad input (no crash)",
            Self::Disk => "G14 Disk",
            Self::Conditional => "G15 Conditional write",
            Self::Groups => "G16 Consumer groups",
            Self::Producers => "G18 Producers",
            Self::Append => "G19 Append",
            Self::Expiry => "G21 Expiry",
            Self::Retention => "G22 Retention",
            Self::Index => "G24 Index",
            Self::Erasure => "G25 Erasure",
            Self::Progress => "G26 Progress",
            Self::Sink => "G27 Sink",
            Self::Queues => "G28 Queues",
            Self::Transactions => "G29 Transactions",
            Self::Due => "G30 Due values",
            Self::Seal => "G32 Seal",
            Self::Convergence => "G1 Ack (convergence)",
            Self::Memory => "G13 Bad input (bounded memory)",
        }
    }
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A broken guarantee, with the least evidence that shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The broken guarantee.
    pub guarantee: Guarantee,
    /// When it showed, in the recorder's microseconds.
    pub at_us: u64,
    /// What is wrong, in one sentence.
    pub what: String,
    /// The operations, events and incidents that show it, one per line.
    pub evidence: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broken: {}", self.guarantee, self.what)?;
        for line in &self.evidence {
            write!(f, "\n  {line}")?;
        }
        Ok(())
    }
}

/// Finds violations of one guarantee.
pub type Checker = fn(&Facts<'_>) -> Vec<Violation>;

/// All checkers; those whose findings explain the others come first.
pub const CHECKERS: [(&str, Checker); 35] = [
    ("survival", survival::check),
    ("bounds", bounds::check),
    ("membership", membership::check),
    ("damage", damage::check),
    ("clock", clock::check),
    ("session", session::check),
    ("resurrection", resurrection::check),
    ("local log", local_log::check),
    ("gaps", gaps::check),
    ("durability", durability::check),
    ("errors", errors::check),
    ("expiry", expiry::check),
    ("reads", reads::check),
    ("winner", winner::check),
    ("versions", versions::check),
    ("union", union::check),
    ("one log", one_log::check),
    ("subscriptions", subscriptions::check),
    ("consumers", consumers::check),
    ("conditional writes", conditional::check),
    ("appends", appends::check),
    ("topics", topics::check),
    ("groups", groups::check),
    ("ring", ring::check),
    ("retention", retention::check),
    ("indexes", indexes::check),
    ("erasure", erasure::check),
    ("sink", sink::check),
    ("due", due::check),
    ("queues", queues::check),
    ("transactions", transactions::check),
    ("seals", seals::check),
    ("progress", progress::check),
    ("ring protocol", protocol::check),
    ("convergence", convergence::check),
];

/// Runs all checkers. The violations are in the order of [`CHECKERS`]; none if all guarantees held.
pub fn check(history: &History) -> Vec<Violation> {
    judge(history).violations.into_iter().map(|(_, violation)| violation).collect()
}

/// What all checkers say of a history.
#[derive(Clone, Debug, Default)]
pub struct Judgement {
    /// The violations and the checkers that found them, in the order of [`CHECKERS`].
    pub violations: Vec<(&'static str, Violation)>,
    /// What the checkers judged and excused.
    pub tally: Tally,
}

/// Runs all checkers, and counts what they judge.
pub fn judge(history: &History) -> Judgement {
    let facts = Facts::new(history);
    let mut judgement = Judgement::default();
    for (name, checker) in CHECKERS {
        let mut found = checker(&facts);
        found.sort_by_key(|violation| violation.at_us);
        found.truncate(REPORTED_MAX);
        for violation in found.iter_mut().filter(|_| 1 < history.rings.len()) {
            violation.evidence.extend(facts.epochs(violation.at_us));
        }
        judgement.violations.extend(found.into_iter().map(|violation| (name, violation)));
        judgement.tally.checkers.insert(name, facts.counts.take());
    }
    judgement
}

#[cfg(test)]
mod tests {
    use super::testing::Builder;
    use super::*;

    #[test]
    fn an_empty_history_and_a_quiet_one_break_nothing() {
        let history = History { healed_at_us: Some(0), ..History::default() };
        assert_eq!(check(&history), []);
        let mut quiet = Builder::new();
        let first = quiet.put("k", 1, 0..10, 100);
        quiet.get("k", 2, 20..30, Some(first));
        let second = quiet.put("k", 2, 40..50, 200);
        quiet.get("k", 3, 60..70, Some(second));
        quiet.delete("k", 3, 80..90, 300);
        quiet.cut();
        assert_eq!(check(&quiet.finish()), []);
    }

    #[test]
    fn a_violation_reads_as_a_paragraph() {
        let violation = Violation {
            guarantee: Guarantee::Read,
            at_us: 7,
            what: "a read is stale".to_owned(),
            evidence: vec!["the write".to_owned(), "the read".to_owned()],
        };
        assert_eq!(
            violation.to_string(),
            "G3 Read broken: a read is stale\n  the write\n  the read"
        );
    }
}
