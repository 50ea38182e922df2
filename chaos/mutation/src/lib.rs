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
//! What a mutation does is defined where it is checked; everything else about it is declared here.

/// Declares each mutation: its name, the checker that must find it, the trial in which it
/// does, and what goes wrong.
macro_rules! mutations {
    ($($name:ident: $checker:literal, $trial:literal, $bug:literal;)*) => {
        /// A bug, named after what goes wrong.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutation {
            $(#[doc = concat!("The bug: ", $bug, ".")] $name,)*
        }

        impl Mutation {
            /// All of them.
            pub const ALL: [Self; [$(Self::$name),*].len()] = [$(Self::$name),*];

            /// What goes wrong, in one line.
            pub const fn bug(self) -> &'static str {
                match self { $(Self::$name => $bug,)* }
            }

            /// The checker that must find it: a name in `starling_sim::check::CHECKERS`.
            pub const fn checker(self) -> &'static str {
                match self { $(Self::$name => $checker,)* }
            }

            /// The trial in which it shows: a name in `starling_sim::trials::TRIALS`.
            pub const fn trial(self) -> &'static str {
                match self { $(Self::$name => $trial,)* }
            }
        }
    };
}

mutations! {
    AckBeforeQuorum: "durability", "calm",
        "a write is acknowledged after the first replica, whatever the level";
    SkipFsync: "durability", "power",
        "the write-ahead log is not synced before the acknowledgement";
    RetryFsync: "survival", "io_errors",
        "the log continues after a failed sync";
    SkipDirectorySync: "survival", "power",
        "the name of a new segment is not synced";
    ChangesBeforeLog: "local log", "slow_syncs",
        "the change log shows what the write-ahead log has not synced";
    HintTwice: "local log", "power",
        "an event that arrives again as a hint is added to the change log again";
    AppendTheRest: "appends", "appends",
        "an append whose condition fails loses only its first event";
    AppendAroundOthers: "appends", "appends",
        "a cut has a plain write between two events of an append";
    AppendAgain: "appends", "appends",
        "a repeated append is not recognized";
    BatchAgain: "topics", "batches",
        "a repeated batch is not recognized";
    BatchAfterGap: "topics", "batches",
        "a batch is taken whatever its producer's sequence is";
    RefuseJoined: "topics", "joined_batches",
        "batches that were joined are all refused if the log has one of them";
    BatchAsOneOffset: "topics", "batches",
        "a batch takes one offset, however many records it has";
    ForgetRecords: "topics", "power_after_batch",
        "a restart does not index the records of the batches in the write-ahead log";
    RecordsAgain: "topics", "repaired_record",
        "a record that a repair has copied waits for a cut, and is never withdrawn";
    ReadHomeOnly: "topics", "key_away_from_home",
        "a read of a topic's key asks only the partition that the key hashes to";
    JudgeHomeOnly: "topics", "key_away_from_home",
        "a conditional write to a topic overlooks records in other partitions";
    WriteHomeOnly: "topics", "key_away_from_home",
        "a write to a topic goes to the partition that its key hashes to, wherever its records are";
    CompactLast: "topics", "compaction",
        "compaction removes the last record of a key";
    QueryWithoutWaiting: "indexes", "indexes",
        "a query does not wait for the indexer to reach the end of the log";
    RowUnchecked: "indexes", "indexes",
        "a query returns the row of an entry although the row no longer matches";
    MovedRowsMissed: "indexes", "indexes",
        "a query does not look for rows whose entries have moved past it";
    RowForEachElement: "indexes", "indexes",
        "a query returns a row again for each further element of its array";
    IndexWithoutOldKeys: "indexes", "indexes",
        "a new index is ready before it has scanned the keys that existed";
    IndexerResumesAtEnd: "indexes", "moving_indexers",
        "an indexer that takes over begins at the end of the log";
    AckBeforeStored: "queues", "killed_after_ack",
        "an acknowledgement is answered before it is stored";
    HandOutUnchecked: "queues", "two_servers",
        "a node hands out jobs from a state that another node has replaced";
    KeyOvertaken: "queues", "jobs",
        "the next event of a key is handed out while the one before is unfinished";
    DeadWithoutLetter: "queues", "jobs",
        "a job that has failed for good gets no dead letter";
    ExpiryUncounted: "queues", "jobs",
        "a lease that runs out does not count as an attempt";
    DueAtOnce: "due", "jobs",
        "a queue hands out a value before it is due";
    DueOverNewer: "due", "jobs",
        "a value falls due although its key was written again";
    DueUnscheduled: "due", "jobs",
        "a value that is due later never enters the schedule";
    FilterIgnoresPrevious: "due", "jobs",
        "a queue that selects changes of a field also gets the writes that keep it";
    ExpireLateWrite: "expiry", "late_under_expiry",
        "an expiry hides a newer write that reaches the replicas after it";
    ExpireOverNewer: "expiry", "renewal",
        "a value gets an expiry although the key has a newer one";
    ExpireByJump: "expiry", "jump_of_all_clocks",
        "values expire when all clocks jump";
    ReadExpired: "expiry", "at_deadline",
        "a read returns a value until the log has its expiry";
    JudgeExpired: "expiry", "at_deadline",
        "a conditional write meets a value until the log has its expiry";
    ForgetDeadlines: "expiry", "power_before_expiry",
        "a restart does not schedule the values in the write-ahead log";
    CollectUnlogged: "convergence", "away_at_expiry",
        "the tombstone of an expiry goes by the stamp of its value";
    ScanOfPart: "appends", "torn_transfer",
        "a scan shows some keys of an append";
    AnyLaterRevision: "appends", "appends",
        "an append happens although the key is past the revision that it expects";
    RevisionOfTree: "appends", "appends",
        "revisions do not count the events of the same cut";
    NewestOfPart: "appends", "torn_append",
        "a get or a scan returns an event whose append goes on with the same key";
    HistoryOfPart: "appends", "torn_append",
        "a history has those events of an append that have arrived so far";
    CursorOfAnyLog: "gaps", "moved_disk",
        "a cursor is applied to any change log of the node";
    SkipChange: "gaps", "short_logs",
        "a consumer of a node's change log misses one early change, which retention then removes";
    LoseHints: "durability", "hint_alone",
        "hints that are only in the write-ahead log are lost at a restart";
    ServeUnchecked: "damage", "flipped_bits",
        "checksums of blocks and frames are not checked";
    DropTombstoneEarly: "resurrection", "partitions",
        "a merge drops tombstones without proof that all replicas have them";
    ReadBeforeQuorum: "reads", "partitions",
        "a read is answered after one replica, whatever the level";
    AnswerBeforeRepair: "reads", "slow_repair",
        "a read is answered before its repairs are on disk";
    TiesByArrival: "reads", "same_millisecond",
        "of two events of the same millisecond, a read takes the first to arrive";
    NoRestamp: "winner", "slow_clock",
        "a replica accepts an older write as the newest";
    HideSuperseded: "winner", "slow_clock",
        "a write that lost is answered as if it had won";
    ForgetRestartBound: "clock", "restart_in_the_past",
        "after a restart the clock starts from the wall clock alone";
    FollowGreatestClock: "clock", "clocks",
        "the cluster time is the greatest wall clock, not the median";
    SkewedCopyStays: "clock", "clocks",
        "a node stamps by its own wall clock, and its own copy is not checked";
    AgeByWallClock: "versions", "old_versions",
        "data expires by the wall clock";
    IgnoreObserved: "session", "slow_clock",
        "the clock ignores what the session has seen";
    HistoryOfOne: "versions", "rough",
        "a history comes from one replica";
    CountAttempts: "local log", "partitions",
        "a write with a new stamp counts again";
    HideHorizon: "reads", "few_versions",
        "a read as of a time that retention has passed says that the key did not exist";
    NoConvergence: "convergence", "partitions",
        "replicas are never compared, and hints never delivered";
    SameKeyspaceId: "resurrection", "calm",
        "a keyspace that is created again has the id of the dropped one";
    IncompleteVotes: "reads", "new_disk_alone",
        "a node with a new disk answers reads before it is complete";
    NoGeneration: "durability", "lost_ack",
        "acks of a lost disk still count once its successor is complete";
    AnyMembers: "membership", "wrong_members",
        "a node starts with a member list that differs from the one in its data directory";
    SilentQueues: "errors", "full_queues",
        "a message that finds its queue full is dropped without an error";
    CutOfOneReport: "one log", "rough",
        "a cut of a partition's log is made of a single replica's report";
    IgnoreAccepted: "one log", "decided_alone",
        "a new proposer ignores the cut that others have accepted";
    AnyPromise: "one log", "two_proposers",
        "a replica votes in ballots that it has left for a higher one";
    TakeClosed: "one log", "rough",
        "a replica takes writes whose stamps it has reported as closed";
    AnyOffer: "one log", "overlooked_write",
        "a replica accepts an offered cut although it has an event that the cut lacks";
    DraftLeavesOpen: "one log", "write_behind_draft",
        "a proposer takes writes below the end of the cut that it has offered";
    OfferedBallotAgain: "one log", "lost_offer",
        "a proposer makes another cut in the ballot of an offer";
    OfferAfterRestart: "one log", "unsynced_write",
        "a proposer offers a cut although a replica has restarted since the last one";
    VoteFirstAnywhere: "one log", "overlooked_by_condition",
        "a proposer accepts its offer first although the log takes plain writes";
    DecideAlone: "one log", "lone_vote",
        "a replica adds a cut to its log with its vote, although that completes no majority";
    HideNothing: "one log", "partitions",
        "events that consumers must skip are not marked as hidden";
    JudgeByOwn: "conditional writes", "missed_version",
        "conditional writes are judged by what one replica has";
    CommitWithoutTerm: "groups", "two_coordinators",
        "a coordinator answers commits of a group that another has taken over";
    AssignEarly: "groups", "calm",
        "partitions are assigned before members have given them up";
    KeepSilentMembers: "subscriptions", "calm",
        "a member without heartbeats keeps its partitions";
    SilentGap: "subscriptions", "short_logs",
        "a subscription skips expired events without a gap";
    EarlyWatermark: "subscriptions", "calm",
        "a consumer gets the watermark of a log's end before it is there";
    FloorByMajority: "resurrection", "write_in_exile",
        "tombstones go once a majority of the replicas agrees";
    FloorNotKept: "local log", "partitions",
        "replicas take copies older than the tombstones that they have dropped";
    NeverAgain: "one log", "partitions",
        "further events of a repeated write are not marked `again`";
    IgnoreSameCut: "conditional writes", "many_buyers",
        "conditional writes of one cut do not see each other";
    ForgetInflight: "errors", "partitions",
        "a repeated conditional write is judged as if it were new";
    AnswerUndecided: "conditional writes", "two_buyers",
        "conditional writes are answered before their cut is decided";
    SkipFreshDeletes: "resurrection", "missed_delete",
        "scans skip deletes that other replicas may lack";
    HideBehindPending: "one log", "two_proposers",
        "a late event is hidden behind a newer one that is in no cut yet";
    AcceptWithoutEvents: "one log", "partitions",
        "a replica accepts a cut whose events it lacks";
    ForgetVotes: "one log", "decided_alone",
        "promises and votes are lost at a restart";
    VoteAtOnce: "one log", "lost_vote",
        "a new disk votes on cuts that the lost one may have voted on";
    MissEmptyCuts: "subscriptions", "idle_and_away",
        "a replica does not catch up on empty cuts that it has missed";
    PanicOnLevel: "survival", "one_node",
        "a read that asks for more replicas than there are crashes the node";
    LeakReads: "bounds", "one_node",
        "a read that was answered stays in flight";
    DenyUnanswered: "errors", "rough",
        "the client says that nothing happened, though an attempt has no answer";
    RepeatAsNew: "local log", "partitions",
        "the client sends a retry as if it were the first attempt";
    AmendNextEpoch: "ring", "epoch_decided_alone",
        "a proposer changes a value of the next epoch that it finds accepted";
    InstallAccepted: "ring", "epoch_accepted_alone",
        "a voter installs the next epoch as soon as it has accepted it";
    RingVoteOfOldEpoch: "ring", "stale_proposer",
        "a voter takes part in a ballot of an epoch that it has left";
    KeepOldBallot: "ring", "late_ballot",
        "a vote on the ring outlives its epoch";
    MarksOfOldEpoch: "durability", "second_handover",
        "confirmations of a handover survive a new epoch";
    WriteOfOldEpoch: "ring protocol", "stale_coordinator",
        "a replica takes a write of an epoch that it has left";
    VoteOfOldEpoch: "ring protocol", "stale_coordinator",
        "a replica votes on a cut of an epoch that it has left";
    BallotWithoutEpoch: "one log", "forgotten_ballot",
        "ballots of logs do not start anew in each epoch";
    OwnReplicaUnfenced: "durability", "overtaken_write",
        "a write keeps its acks and its quorum when its coordinator installs an epoch";
    AnswerAfterDrop: "reads", "read_after_drop",
        "a replica answers a read of an epoch that it has left meanwhile";
    LogBeforeFloor: "resurrection", "put_without_delete",
        "a learner follows a log with a gap before it has the floors";
    FloorNotTaken: "resurrection", "put_without_delete",
        "a learner does not take the floors of its source";
    IgnoreGap: "reads", "gap_after_copy",
        "a learner does not compare its data after a gap in the log";
    SkipArchive: "ring", "kept_log",
        "a replica that copies a log leaves out its beginning";
    AgeByJump: "one log", "month_ahead",
        "a jump of all clocks makes records old at once";
    DropBeforeHandover: "one log", "moved_logs",
        "the change log drops a segment before the logs have copied it";
    ArchiveUnsynced: "one log", "power_cut_after_handover",
        "a log's copy counts before it is synced";
    SharedSize: "one log", "busy_neighbour",
        "the archives of all keyspaces count against the size of each";
    AllGiveWay: "topics", "full_disks",
        "a log with a retention of its own gives way on a full disk";
    AgeIgnored: "retention", "short_retention",
        "a log keeps what is older than its retention";
    NoBackfill: "one log", "healed_log",
        "a replica does not fetch what its log lacks";
    LostTooEarly: "topics", "last_copy_away",
        "offsets count as lost although a replica that may have them is away";
    GapWhileLacking: "topics", "last_copy_away",
        "a replica that lacks events tells consumers of a gap";
    EnforceOldBounds: "topics", "upgrade",
        "a short retention from before data format 4 removes records";
    ArchivesUncounted: "retention", "counted_bytes",
        "a node's account of its bytes leaves out the archives";
    RepairDropsFile: "retention", "damaged_archive",
        "a repair gives up the sound records of a damaged segment";
    CompleteWhileLacking: "retention", "status_while_lacking",
        "a node calls its disk complete while its logs lack records";
    ErasedInLog: "erasure", "erased_everywhere",
        "readers of a log get an erased value until it has left the disk";
    ErasedInChanges: "erasure", "erased_everywhere",
        "a node's own changes show an erased value";
    ErasureWithoutHorizon: "erasure", "erased_beside_stale",
        "a replica lets a quorum read take erased versions from another";
    ErasureAtMajority: "erasure", "erased_slowly",
        "an erasure is answered before all reachable members have it";
    VouchBeforeErasures: "erasure", "away_at_erasure",
        "a node that was away serves before it has the erasures that it missed";
    ErasureUnsynced: "erasure", "power_after_erasure",
        "an erasure counts before it is synced";
    ErasedCopyKept: "erasure", "copy_after_purge",
        "a copy of an erased value is stored as it arrives";
    PurgeSkipsTables: "erasure", "erasures_amid_faults",
        "erased values stay in tables that no merge takes";
    PurgeSkipsArchives: "erasure", "erased_everywhere",
        "erased values stay in archives";
    PurgeKeepsSpare: "erasure", "power_after_erasure",
        "erased values stay in the spare file of the write-ahead log";
    ErasureWithoutDelete: "sink", "erasures",
        "an erasure writes no delete to a topic, so consumers keep the value";
    FloorRefusesTransfer: "ring", "there_and_back",
        "a learner's floor refuses what it copies";
    CollectWhileCopying: "resurrection", "merge_between_pages",
        "a learner's merges drop tombstones of a log that it is copying";
    FloorWithoutLearners: "resurrection", "idle_learner",
        "floors rise in partitions that move";
    KeepOldCopy: "resurrection", "unrecorded_cancel",
        "a learner keeps its copy although it has missed an epoch with another target";
    WriteOldSide: "durability", "one_side",
        "a write in a joint epoch needs only the old side";
    WriteNewSide: "durability", "one_side",
        "a write in a joint epoch needs only the new side";
    ReadOldSide: "reads", "half_switched",
        "a read in a joint epoch needs only the old side";
    ReadNewSide: "reads", "half_joint",
        "a read in a joint epoch needs only the new side";
    CutOldSide: "one log", "half_switched",
        "a cut in a joint epoch needs only the old side";
    CutNewSide: "one log", "half_joint",
        "a cut in a joint epoch needs only the new side";
    SameCountOnBothSides: "durability", "one_to_three",
        "a level needs as many replicas of the new side as of the old";
    NoDrain: "durability", "stranded_write",
        "the ring switches before the old side is drained";
    DrainMajority: "durability", "stranded_write",
        "the ring switches once most members are drained";
    NoCutAfterFence: "ring protocol", "stranded_write",
        "a replica without pending events counts as drained";
    FenceBelowClosed: "durability", "second_handover",
        "the fence is below stamps that members have closed";
    OnlyLearnersCatchUp: "reads", "last_cut_missed",
        "replicas that stay do not catch up before the switch";
    SwitchAfterNewDisk: "ring protocol", "new_disk_before_switch",
        "the ring switches although a disk was replaced in the joint epoch";
    NewDiskOneSide: "reads", "new_disk_after_switch",
        "a new disk copies only from the old side in a joint epoch";
    DropWhenDrained: "reads", "late_cancel",
        "a replica that leaves drops a log before the switch";
    DropHintsOfLeaver: "durability", "hint_for_the_dead",
        "hints for a node that is no replica any more are dropped";
    StalledKeepsValues: "erasure", "erased_beside_stalled_disk",
        "a node whose disk has stalled confirms an erasure, and goes on serving the values";
    WaitForSilent: "progress", "silent_node",
        "a node keeps its duties until gossip has declared it dead";
    WaitForStalled: "progress", "stalled_disk",
        "a node whose disk has stalled keeps its duties";
    WaitForThird: "progress", "stalled_disk",
        "a put that one replica has refused as late waits for the third replica";
    HoleMisplaced: "progress", "purged_index_moves",
        "a page of a log is refused if a purge has left a hole in it";
    WriteIgnoresLock: "transactions", "transactions",
        "a write of a single key does not wait for the key's lock";
    DecisionByName: "transactions", "stalled_in_format_5",
        "a decision commits every lock of its request, whatever the lock's stamp";
    ReleaseWithoutFloor: "transactions", "stalled_coordinators",
        "an overdue lock is released although its transaction can still commit";
    FinishWithoutCondition: "transactions", "stalled_in_format_5",
        "a finish or a release ends whichever lock the key has";
    RefusalUnrecorded: "transactions", "refused_beside_open_attempt",
        "a transaction is refused without a look at its status";
    AnswerBeforeFinish: "transactions", "transactions",
        "a transaction is answered before its events are written";
    ExpireUnfinished: "transactions", "forgotten_statuses",
        "a status expires although its transaction still holds locks";
    DecideAfterLimit: "transactions", "forgotten_statuses",
        "a coordinator commits after the floor in its status has expired";
    ReadOnce: "transactions", "write_amid_snapshot",
        "a snapshot reads each log only once";
    ReadIgnoresLocks: "transactions", "forgotten_statuses",
        "a snapshot does not wait for locks";
    RefusalSticks: "transactions", "refused_then_stocked",
        "a later call under the id of a refused transaction gets the old refusal";
    LockWithoutLookup: "transactions", "repeated_without_status",
        "a log takes locks without looking for an event of the request";
    ConditionBeforeLookup: "transactions", "repeated_without_status",
        "a log refuses a step before it looks for an event of the request";
    AnswerAtFirstFind: "transactions", "repeated_while_finishing",
        "a retry is answered as soon as one log has its event";
    StatusOutlivesKeyspace: "transactions", "keyspaces_made_anew",
        "the status of a transaction also answers for a later keyspace of the same name";
    NeverGiveWay: "progress", "rivals_at_all_nodes",
        "a transaction that waits for a lock keeps those that an older transaction wants";
    PastByOwnStamp: "transactions", "transactions",
        "a read of a past time goes by the stamps of events, not by that of their decision";
    PastIgnoresLocks: "transactions", "transactions",
        "a read of a past time does not wait for locks";
    SealByMajority: "seals", "seal_amid_faults",
        "a seal goes on once a majority of the members has confirmed a duty";
    SealWithWriteInFlight: "seals", "seal_amid_slow_write",
        "a member confirms a seal while it still coordinates a plain write";
    SealWithHint: "seals", "seal_beside_hint",
        "a member confirms a seal although it holds a hint";
    SealTakesOrderedWrite: "seals", "ordered_write_after_seal",
        "a proposer takes an ordered write that arrives after its keyspace became read-only";
    SealWithLock: "seals", "seal_amid_transaction",
        "a keyspace becomes read-only while a transaction holds locks in it";
    SealWithoutDrain: "seals", "seal_with_pending_event",
        "a seal ends while replicas have events that are not in the logs";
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
