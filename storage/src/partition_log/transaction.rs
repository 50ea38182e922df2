//! [`TransactionWrite`]: what a transaction asks of one log, and [`Transacted`], the outcome.
//! `cut_rules` evaluates it. See `docs/internals/transactions.md`.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{Event, Holder, LogId, Rejected, RequestId, Violation, sibling};

use super::Expected;

/// One phase of a transaction in one log. The cut makes its events, and gives them consecutive
/// stamps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionWrite {
    /// The log of all its keys.
    pub log: LogId,
    /// The id of the transaction's status.
    pub transaction: RequestId,
    /// From data format 6 on, the attempt whose steps are applied or locked.
    pub holder: Option<Holder>,
    /// If a key is locked, the write waits. Otherwise it fails.
    pub waits: bool,
    /// The first of the [stamps](Self::ticks) that this try may use.
    pub first: Stamp,
    /// An earlier try or attempt may have entered a cut.
    pub repeated: bool,
    /// Another replica has an event of one of its keys that is too new for this cut.
    pub is_beaten: bool,
    /// What it does. It names each key once.
    pub phase: Phase,
}

/// What a [`TransactionWrite`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Evaluates the steps, and writes their events at once.
    Apply(Vec<Step>),
    /// Evaluates the steps, and locks all their keys or none. The lock of a step is stamped
    /// [`TransactionWrite::first`] plus the step's place.
    Lock(Vec<Step>, LockTerms),
    /// Writes the events that these locks hold, and releases the locks.
    Finish {
        /// The locks that the decision names.
        locks: Vec<Committed>,
        /// The stamp of the decision.
        decision: Stamp,
        /// The outcome includes the values that were read or updated.
        wants_values: bool,
    },
    /// Releases the locks of these keys, if the locks still have these stamps.
    Release(Vec<(Bytes, Stamp)>),
    /// Finds the results of steps that have happened. Their reads return the values as of the stamp of
    /// the transaction's decision, if that is known.
    Recall(Vec<Step>, Option<Stamp>),
    /// Waits until no lock from this stamp or before is left, on one key or in the whole log. No later
    /// lock can commit by that stamp, so the state at the stamp is then final.
    Settle(Option<Bytes>, Stamp),
}

/// What a transaction does to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The key.
    pub key: Bytes,
    /// What must hold for the key.
    pub expected: Expected,
    /// What happens if that holds.
    pub operation: Operation,
}

/// What a [`Step`] does. Its events have no stamps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Nothing.
    Check,
    /// Returns the key's newest event.
    Read,
    /// Writes these events, of which there is at least one.
    Write(Vec<Event>),
    /// Applies the [patch](crate::json::Patch) that is this event's payload.
    Update(Event),
}

/// How locks are taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockTerms {
    /// How long the locks may be held before they are overdue, in milliseconds.
    pub hold_ms: u32,
    /// The largest payload that replicas accept, in bytes.
    pub payload_size_max: u32,
    /// For a write without a holder: when its transaction began, in milliseconds of the cluster time.
    pub began_ms: u64,
}

impl LockTerms {
    /// The longest time for which any lock is taken, in milliseconds.
    pub const HOLD_MS_MAX: u32 = 8_000;
}

/// A lock that a decision names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The locked key.
    pub key: Bytes,
    /// The stamp of the lock.
    pub lock: Stamp,
    /// What the step does.
    pub effect: Effect,
}

/// What a decision keeps of an [`Operation`]: enough to find the step's result again, but no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The step only checks.
    Check,
    /// The step has read the value with this stamp, or has found none.
    Read(Option<Stamp>),
    /// The step writes this many events.
    Write(u16),
    /// The step is an update.
    Update,
}

/// The outcome of a [`TransactionWrite`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transacted {
    /// The steps were applied, locked or finished. There is a result for each.
    Done(Vec<StepResult>),
    /// The step at this place does not hold. Nothing was written. The event is the value of the
    /// step's key, if it has one.
    Refused(usize, StepFailure, Option<Box<Event>>),
    /// The locks are gone. Says whether all of them were still held.
    Released(bool),
    /// No lock was taken, because the keys already have the events of these steps. This is the stamp of
    /// their transaction's decision, if it is known.
    Found(Option<Stamp>),
}

/// The result of one step. While the step is only locked, its events have no stamps or revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepResult {
    /// The check holds. This is the stamp of the key's newest event.
    Checked(Option<Stamp>),
    /// The key's newest event, which may be a delete.
    Read(Option<Event>),
    /// The step has written.
    Written {
        /// The stamp of its last event.
        stamp: Stamp,
        /// The revision of that event, if the history still has the event.
        revision: Option<u64>,
        /// For an update: the new value, if it is wanted and the history still has it.
        value: Option<Bytes>,
    },
    /// The step happened earlier, and its result can no longer be found.
    NotKept,
}

/// Why a step refuses its transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepFailure {
    /// The key is not as expected. This is the stamp of its newest event, if it has one.
    Conflict(Option<Stamp>),
    /// The update does not apply to the value, or the values are too large.
    Rejected(Rejected),
    /// The result of the update does not fit the schema.
    Unfit(Box<Violation>),
}

impl Operation {
    /// The events that it writes. For an update, that is the event with the patch.
    pub fn events(&self) -> &[Event] {
        match self {
            Self::Check | Self::Read => &[],
            Self::Write(events) => events,
            Self::Update(event) => std::slice::from_ref(event),
        }
    }
}

impl Effect {
    /// The number of events that the step writes.
    pub fn events(self) -> u16 {
        match self {
            Self::Check | Self::Read(_) => 0,
            Self::Write(count) => count,
            Self::Update => 1,
        }
    }
}

impl TransactionWrite {
    /// A first try, which has no stamps yet.
    pub fn new(log: LogId, transaction: RequestId, phase: Phase) -> Self {
        Self {
            log,
            transaction,
            holder: None,
            waits: true,
            first: Stamp::ZERO,
            repeated: false,
            is_beaten: false,
            phase,
        }
    }

    /// The steps that it evaluates.
    pub fn steps(&self) -> &[Step] {
        match &self.phase {
            Phase::Apply(steps) | Phase::Lock(steps, _) | Phase::Recall(steps, _) => steps,
            Phase::Finish { .. } | Phase::Release(_) | Phase::Settle(..) => &[],
        }
    }

    /// Its keys.
    pub fn keys(&self) -> Vec<&Bytes> {
        match &self.phase {
            Phase::Apply(steps) | Phase::Lock(steps, _) | Phase::Recall(steps, _) => {
                steps.iter().map(|it| &it.key).collect()
            }
            Phase::Settle(key, _) => key.iter().collect(),
            Phase::Finish { locks, .. } => locks.iter().map(|it| &it.key).collect(),
            Phase::Release(locks) => locks.iter().map(|(key, _)| key).collect(),
        }
    }

    /// How many stamps it needs: one for each event that it may make, but at least one.
    pub fn ticks(&self) -> usize {
        let events = match &self.phase {
            Phase::Apply(steps) => steps.iter().map(|it| it.operation.events().len()).sum(),
            Phase::Lock(steps, _) => steps.len(),
            Phase::Finish { locks, .. } => {
                locks.iter().map(|it| 1 + usize::from(it.effect.events())).sum()
            }
            Phase::Release(locks) => locks.len(),
            Phase::Recall(..) | Phase::Settle(..) => 0,
        };
        events.max(1)
    }

    /// The stamp that is `place` ticks after its first one.
    pub fn stamp_at(&self, place: usize) -> Stamp {
        sibling(self.first, i64::try_from(place).expect("a write has few events"))
    }

    /// Bytes of its keys, attributes and payloads.
    pub fn size(&self) -> usize {
        let events = self.steps().iter().flat_map(|it| it.operation.events());
        self.keys().iter().map(|key| key.len()).chain(events.map(Event::data_size)).sum()
    }
}
