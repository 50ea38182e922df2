//! Tests the checkers with deliberate bugs ([`Mutation`]): each must be found.
//!
//! Invariants:
//!
//! - A seed finds a mutation only if the run with it breaks a guarantee, and the run of the same
//!   seed without it breaks none.
//! - A mutation is set on the simulating thread, for one run.
//!
//! Needs the feature `mutations`, with which `starling` itself does not compile.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};

use starling_clock::mutation::{self, Mutation};

use super::check;
use crate::Settings;
use crate::plan::Profile;

/// Operations per simulated second and node.
const OPERATIONS_PER_SECOND: u64 = 200;

/// A mutation, and the faults under which it shows.
#[derive(Clone, Copy, Debug)]
pub struct Experiment {
    /// The bug.
    pub mutation: Mutation,
    /// Faults during the run.
    pub profile: Profile,
    /// Describes the bug in one line.
    pub bug: &'static str,
}

const fn experiment(mutation: Mutation, profile: Profile, bug: &'static str) -> Experiment {
    Experiment { mutation, profile, bug }
}

/// All mutations, in the order of [`Mutation::ALL`].
pub const EXPERIMENTS: [Experiment; Mutation::ALL.len()] = [
    experiment(
        Mutation::AckBeforeQuorum,
        Profile::All,
        "a write is acknowledged after the first replica, whatever the level",
    ),
    experiment(
        Mutation::SkipFsync,
        Profile::Disk,
        "the write-ahead log is not synced before the acknowledgement",
    ),
    experiment(Mutation::RetryFsync, Profile::Disk, "the log continues after a failed sync"),
    experiment(
        Mutation::SkipDirectorySync,
        Profile::Disk,
        "the name of a new segment is not synced",
    ),
    experiment(
        Mutation::ChangesBeforeLog,
        Profile::Disk,
        "the change log shows what the write-ahead log has not synced",
    ),
    experiment(Mutation::HintTwice, Profile::Net, "a hint is added to the change log twice"),
    experiment(
        Mutation::CursorOfAnyLog,
        Profile::Disk,
        "a cursor is applied to any change log of the node",
    ),
    experiment(
        Mutation::LoseHints,
        Profile::All,
        "hints in the write-ahead log are lost at a restart",
    ),
    experiment(
        Mutation::ServeUnchecked,
        Profile::Disk,
        "checksums of blocks and frames are not checked",
    ),
    experiment(
        Mutation::DropTombstoneEarly,
        Profile::All,
        "compaction drops tombstones without proof",
    ),
    experiment(
        Mutation::ReadBeforeQuorum,
        Profile::All,
        "a read is answered after one replica, whatever the level",
    ),
    experiment(
        Mutation::AnswerBeforeRepair,
        Profile::All,
        "a read is answered before its repairs are on disk",
    ),
    experiment(
        Mutation::TiesByArrival,
        Profile::All,
        "of two events of the same millisecond, a read takes the first to arrive",
    ),
    experiment(
        Mutation::NoRestamp,
        Profile::Clock,
        "a replica accepts an older write as the newest",
    ),
    experiment(
        Mutation::HideSuperseded,
        Profile::Clock,
        "a write that lost is answered as if it had won",
    ),
    experiment(
        Mutation::ForgetRestartBound,
        Profile::Clock,
        "after a restart the clock starts from the wall clock alone",
    ),
    experiment(
        Mutation::FollowGreatestClock,
        Profile::Clock,
        "the cluster time is the greatest wall clock, not the median",
    ),
    experiment(
        Mutation::SkewedCopyStays,
        Profile::Clock,
        "a node stamps by its own wall clock, and its own copy is not checked",
    ),
    experiment(Mutation::AgeByWallClock, Profile::Clock, "data expires by the wall clock"),
    experiment(
        Mutation::IgnoreObserved,
        Profile::Clock,
        "the clock ignores what the session has seen",
    ),
    experiment(Mutation::HistoryOfOne, Profile::All, "a history comes from one replica"),
    experiment(Mutation::CountAttempts, Profile::All, "a write with a new stamp counts again"),
    experiment(
        Mutation::HideHorizon,
        Profile::All,
        "a read as of a time that retention has passed says that the key did not exist",
    ),
    experiment(
        Mutation::NoConvergence,
        Profile::All,
        "replicas are never compared and hints never delivered",
    ),
    experiment(
        Mutation::SameKeyspaceId,
        Profile::All,
        "a keyspace that is created again has the id of the dropped one",
    ),
    experiment(
        Mutation::IncompleteVotes,
        Profile::Disk,
        "a node with a new disk answers reads before it is complete",
    ),
    experiment(
        Mutation::NoGeneration,
        Profile::All,
        "acks of a lost disk still count once its successor is complete",
    ),
    experiment(
        Mutation::AnyMembers,
        Profile::Disk,
        "a node starts with a member list that differs from the one in its data directory",
    ),
    experiment(
        Mutation::SilentQueues,
        Profile::Queues,
        "a message that finds its queue full is dropped without an error",
    ),
    experiment(
        Mutation::CutOfOneReport,
        Profile::All,
        "a cut of a partition's log is made of a single replica's report",
    ),
    experiment(
        Mutation::IgnoreAccepted,
        Profile::All,
        "a new proposer ignores the cut that others have accepted",
    ),
    experiment(
        Mutation::AnyPromise,
        Profile::All,
        "a replica votes in ballots that it has left for a higher one",
    ),
    experiment(
        Mutation::TakeClosed,
        Profile::All,
        "a replica takes writes whose stamps it has reported as closed",
    ),
    experiment(Mutation::HideNothing, Profile::All, "stale events of a log are not hidden"),
    experiment(
        Mutation::JudgeByOwn,
        Profile::Clock,
        "conditional writes are judged by what one replica has",
    ),
    experiment(
        Mutation::CommitWithoutTerm,
        Profile::All,
        "a coordinator answers commits of a group that another has taken over",
    ),
    experiment(
        Mutation::AssignEarly,
        Profile::All,
        "partitions are assigned before members have given them up",
    ),
    experiment(Mutation::KeepSilentMembers, Profile::All, "a dead member keeps its partitions"),
    experiment(
        Mutation::SilentGap,
        Profile::All,
        "consumers are not told what retention has dropped",
    ),
    experiment(
        Mutation::EarlyWatermark,
        Profile::All,
        "a watermark overtakes events on their way to a consumer",
    ),
    experiment(
        Mutation::FloorByMajority,
        Profile::All,
        "tombstones go once a majority of the replicas agrees",
    ),
    experiment(
        Mutation::FloorNotKept,
        Profile::All,
        "replicas take copies older than the tombstones that they have dropped",
    ),
    experiment(
        Mutation::NeverAgain,
        Profile::All,
        "further events of a repeated write are not marked `again`",
    ),
    experiment(
        Mutation::IgnoreSameCut,
        Profile::All,
        "conditional writes of one cut do not see each other",
    ),
    experiment(
        Mutation::ForgetInflight,
        Profile::All,
        "a repeated conditional write is judged as if it were new",
    ),
    experiment(
        Mutation::AnswerUndecided,
        Profile::All,
        "conditional writes are answered before their cut is decided",
    ),
    experiment(
        Mutation::SkipFreshDeletes,
        Profile::All,
        "scans skip deletes that other replicas may lack",
    ),
    experiment(
        Mutation::HideBehindPending,
        Profile::All,
        "a late event is hidden behind a newer one that is in no cut yet",
    ),
    experiment(
        Mutation::AcceptWithoutEvents,
        Profile::All,
        "a replica accepts a cut whose events it lacks",
    ),
    experiment(Mutation::ForgetVotes, Profile::All, "promises and votes are lost at a restart"),
    experiment(
        Mutation::VoteAtOnce,
        Profile::Disk,
        "a new disk votes on cuts that the lost one may have voted on",
    ),
    experiment(
        Mutation::MissEmptyCuts,
        Profile::All,
        "a replica does not catch up on empty cuts that it has missed",
    ),
];

/// How a mutation was found.
#[derive(Clone, Debug)]
pub struct Found {
    /// The seed that found it.
    pub seed: u64,
    /// The first broken guarantee, in the order of [`super::CHECKERS`].
    pub guarantee: &'static str,
    /// What was wrong, in one sentence.
    pub what: String,
}

impl Experiment {
    /// Finds the first seed that finds the mutation.
    pub fn find(&self, seeds: RangeInclusive<u64>) -> Option<Found> {
        seeds.into_iter().find_map(|seed| self.try_seed(seed))
    }

    /// Settings of the run with this seed.
    pub fn settings(&self, seed: u64) -> Settings {
        let profile = self.profile;
        Settings { profile, operations_per_second: OPERATIONS_PER_SECOND, ..Settings::new(seed) }
    }

    fn try_seed(&self, seed: u64) -> Option<Found> {
        let settings = self.settings(seed);
        let (guarantee, what) = broken(&settings, Some(self.mutation))?;
        broken(&settings, None).is_none().then_some(Found { seed, guarantee, what })
    }
}

/// The first guarantee that a run breaks. A panic of the simulator counts too.
fn broken(settings: &Settings, mutated: Option<Mutation>) -> Option<(&'static str, String)> {
    let before = mutation::set(mutated);
    let run = catch_unwind(AssertUnwindSafe(|| crate::run(settings, None)));
    mutation::set(before);
    match run {
        Ok(run) => {
            let violation = check(&run.history).into_iter().next()?;
            Some((violation.guarantee.name(), violation.what))
        }
        Err(_) => Some(("the simulator", "panicked".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutation_has_its_experiment() {
        assert!(EXPERIMENTS.iter().map(|it| it.mutation).eq(Mutation::ALL));
    }

    #[test]
    fn a_mutation_is_found_and_gone_afterwards() {
        let experiment = &EXPERIMENTS[0];
        let found = experiment.find(1..=20);
        assert!(found.is_some(), "{experiment:?}");
        assert!(!mutation::is(experiment.mutation));
    }
}
