//! [`Mutation`]: deliberate bugs that prove that the checkers of `chaos/` find them.
//!
//! Invariants:
//!
//! - Without the feature `mutations` every check is a constant `false`, and no mutation is compiled
//!   in.
//! - The feature is never a default, and the node's program does not compile with it.
//! - With the feature, a thread has at most one mutation of its own, and none unless it is set for
//!   the thread or the process.
//!
//! It is in this crate because every crate with mutations depends on it. Each mutation's behaviour
//! is defined where it is checked, in one line.

/// A bug, named after what goes wrong. The comment names the guarantee that must detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// A write is acknowledged after the first replica, whatever the level (G1).
    AckBeforeQuorum,
    /// The write-ahead log is not synced before the answer (G1).
    SkipFsync,
    /// After a failed sync the log continues as if nothing had happened (G14).
    RetryFsync,
    /// A new segment's name is not synced (G1).
    SkipDirectorySync,
    /// Changes are published before they are durable in the write-ahead log (G6).
    ChangesBeforeLog,
    /// An event that arrives again as a hint is published again (G6).
    HintTwice,
    /// A cursor is accepted for any change log of the node (G6).
    CursorOfAnyLog,
    /// Hints that are only in the write-ahead log are lost at a restart (G1, level ANY).
    LoseHints,
    /// Blocks and frames are served without verifying their checksums (G14).
    ServeUnchecked,
    /// A merge drops tombstones without proof that all replicas have them (G10).
    DropTombstoneEarly,
    /// A read is answered after one replica, whatever the level (G3).
    ReadBeforeQuorum,
    /// A read is answered before its repair is on disk (G3).
    AnswerBeforeRepair,
    /// Of two events in the same millisecond a read returns the first one it sees (G4).
    TiesByArrival,
    /// A replica accepts a write older than its newest version as if it were new (G4).
    NoRestamp,
    /// A write that lost is answered as if it had won (G4).
    HideSuperseded,
    /// After a restart the clock starts from the wall clock alone (G5).
    ForgetRestartBound,
    /// The greatest wall clock is the cluster time, not the median (G5).
    FollowGreatestClock,
    /// A node stamps by its own wall clock, and its own copy is not checked (G5).
    SkewedCopyStays,
    /// Data expires by the wall clock (G5).
    AgeByWallClock,
    /// Stamps seen by a session do not advance the clock (G5, G9).
    IgnoreObserved,
    /// A history comes from one replica, not from the union (G11).
    HistoryOfOne,
    /// A restamped write counts once per stamp (G11).
    CountAttempts,
    /// A read as of a stamp past retention reports that there was nothing (G3).
    HideHorizon,
    /// Replicas are never compared, and hints are never delivered (G1, convergence).
    NoConvergence,
    /// A keyspace that is created again after a drop keeps its old id (G10).
    SameKeyspaceId,
    /// A replica answers reads before it has recovered the data of its disk (G3).
    IncompleteVotes,
    /// Writes do not name the disks they are meant for: a lost disk's ack counts together with
    /// later ones (G3).
    NoGeneration,
    /// A node starts with any member list, on data that was placed with another (G12).
    AnyMembers,
    /// A message that finds its queue full is dropped silently (G2).
    SilentQueues,
    /// A cut is made of the report of a single replica (G7).
    CutOfOneReport,
    /// A new proposer does not take up a cut that was accepted before (G7).
    IgnoreAccepted,
    /// A replica votes in ballots that it has left for a higher one (G7).
    AnyPromise,
    /// A replica takes direct writes whose stamps it has closed, as if they were on time (G7).
    TakeClosed,
    /// Events that tell nothing new are not hidden (G7).
    HideNothing,
    /// Conditional writes are judged by what the proposer has, not a majority (G15).
    JudgeByOwn,
    /// A coordinator answers commits of a group although another has taken it over (G16).
    CommitWithoutTerm,
    /// A generation begins before the members of the last one have given up their partitions (G16).
    AssignEarly,
    /// A member that has fallen silent keeps its partitions (G16).
    KeepSilentMembers,
    /// A subscription continues after events that retention has dropped, without a word (G8).
    SilentGap,
    /// A subscription tells the watermark of the log's end before it has got there (G7).
    EarlyWatermark,
    /// Tombstones go once a majority of the nodes agrees, not all of them (G10).
    FloorByMajority,
    /// Hints and copies below a tombstone floor are taken (G10).
    FloorNotKept,
    /// Further events of a repeated write are not marked in the log (G7).
    NeverAgain,
    /// Conditional writes of one cut do not see each other (G15).
    IgnoreSameCut,
    /// A repeated conditional write is judged as if it were new (G15).
    ForgetInflight,
    /// Conditional writes are answered before their cut is decided (G15).
    AnswerUndecided,
    /// Scans skip deletes above the floor, which other replicas may lack (G10).
    SkipFreshDeletes,
    /// A late event is hidden behind a newer one that is in no cut yet (G7).
    HideBehindPending,
    /// A replica accepts a cut whose events it lacks (G7).
    AcceptWithoutEvents,
    /// Promises and votes are lost at a restart (G7).
    ForgetVotes,
    /// A new disk votes on cuts that the lost one may have voted on (G7).
    VoteAtOnce,
    /// A replica does not catch up on empty cuts that it has missed (G7).
    MissEmptyCuts,
}

impl Mutation {
    /// All of them.
    pub const ALL: [Self; 52] = [
        Self::AckBeforeQuorum,
        Self::SkipFsync,
        Self::RetryFsync,
        Self::SkipDirectorySync,
        Self::ChangesBeforeLog,
        Self::HintTwice,
        Self::CursorOfAnyLog,
        Self::LoseHints,
        Self::ServeUnchecked,
        Self::DropTombstoneEarly,
        Self::ReadBeforeQuorum,
        Self::AnswerBeforeRepair,
        Self::TiesByArrival,
        Self::NoRestamp,
        Self::HideSuperseded,
        Self::ForgetRestartBound,
        Self::FollowGreatestClock,
        Self::SkewedCopyStays,
        Self::AgeByWallClock,
        Self::IgnoreObserved,
        Self::HistoryOfOne,
        Self::CountAttempts,
        Self::HideHorizon,
        Self::NoConvergence,
        Self::SameKeyspaceId,
        Self::IncompleteVotes,
        Self::NoGeneration,
        Self::AnyMembers,
        Self::SilentQueues,
        Self::CutOfOneReport,
        Self::IgnoreAccepted,
        Self::AnyPromise,
        Self::TakeClosed,
        Self::HideNothing,
        Self::JudgeByOwn,
        Self::CommitWithoutTerm,
        Self::AssignEarly,
        Self::KeepSilentMembers,
        Self::SilentGap,
        Self::EarlyWatermark,
        Self::FloorByMajority,
        Self::FloorNotKept,
        Self::NeverAgain,
        Self::IgnoreSameCut,
        Self::ForgetInflight,
        Self::AnswerUndecided,
        Self::SkipFreshDeletes,
        Self::HideBehindPending,
        Self::AcceptWithoutEvents,
        Self::ForgetVotes,
        Self::VoteAtOnce,
        Self::MissEmptyCuts,
    ];
}

/// Whether mutations are compiled in.
pub const ENABLED: bool = cfg!(feature = "mutations");

/// Whether this thread runs with the mutation: never, without the feature.
#[cfg(not(feature = "mutations"))]
#[inline]
pub const fn is(_mutation: Mutation) -> bool {
    false
}

#[cfg(feature = "mutations")]
pub use active::{is, set, set_for_process};

#[cfg(feature = "mutations")]
mod active {
    use std::cell::Cell;
    use std::sync::OnceLock;

    use super::Mutation;

    thread_local! {
        static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    static OF_PROCESS: OnceLock<Mutation> = OnceLock::new();

    /// Whether this thread runs with the mutation.
    pub fn is(mutation: Mutation) -> bool {
        ACTIVE.get() == Some(mutation) || OF_PROCESS.get() == Some(&mutation)
    }

    /// Sets a mutation for all threads permanently, in addition to their own. For a program that is
    /// a single node.
    ///
    /// # Panics
    /// If the process already has one.
    pub fn set_for_process(mutation: Mutation) {
        OF_PROCESS.set(mutation).expect("a process has one mutation");
    }

    /// Sets or clears this thread's mutation; returns the previous one.
    pub fn set(mutation: Option<Mutation>) -> Option<Mutation> {
        ACTIVE.replace(mutation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_are_listed_once_in_order() {
        assert!(Mutation::ALL.is_sorted_by(|before, after| before < after));
        assert_eq!(Mutation::ALL[Mutation::ALL.len() - 1], Mutation::MissEmptyCuts);
        assert_eq!(Mutation::MissEmptyCuts as usize + 1, Mutation::ALL.len());
    }

    #[test]
    fn nothing_is_mutated_unless_it_is_set() {
        assert!(!Mutation::ALL.into_iter().any(is));
    }

    #[cfg(feature = "mutations")]
    #[test]
    fn one_is_set_at_a_time() {
        assert_eq!(set(Some(Mutation::SkipFsync)), None);
        assert!(is(Mutation::SkipFsync) && !is(Mutation::RetryFsync));
        assert_eq!(set(None), Some(Mutation::SkipFsync));
        assert!(!is(Mutation::SkipFsync));
    }
}
