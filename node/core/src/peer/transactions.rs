//! A phase of a transaction on its way to the proposer of a log, and the proposer's answer.
//!
//! The phase travels in [`PeerMessage::Ordered`](super::PeerMessage::Ordered). The first event of
//! that message only names the log and the transaction. The events of the steps follow in order.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{Holder, LOCKED_KEY_SIZE_MAX};
use starling_storage::{
    ATTRIBUTES_SIZE_MAX, Action, Annotation, Committed, Effect, Event, KeyspaceId, LockTerms,
    LogId, Operation, Phase, RequestId, Role, Step, TransactionWrite,
};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, WireStamp};
use starling_wire::{StepOutcome, StepRefusal, TRANSACTION_STEPS_MAX, Version};

use super::WireExpected;
use crate::base::limits::APPEND_EVENTS_MAX;

/// See [`Phase`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum WirePhase {
    /// See [`Phase::Apply`].
    Apply(List<WireStep>),
    /// See [`Phase::Lock`].
    Lock {
        /// The steps.
        steps: List<WireStep>,
        /// See [`LockTerms::hold_ms`].
        hold_ms: u32,
        /// See [`LockTerms::payload_size_max`].
        payload_size_max: u32,
        /// See [`LockTerms::began_ms`].
        began_ms: u64,
        /// See [`TransactionWrite::waits`].
        waits: bool,
    },
    /// See [`Phase::Finish`].
    Finish {
        /// The key, the stamp and the effect of each lock.
        locks: List<(Blob, WireStamp, WireEffect)>,
        /// The stamp of the decision.
        decision: WireStamp,
        /// The answer includes values.
        wants_values: bool,
    },
    /// See [`Phase::Release`].
    Release(List<(Blob, WireStamp)>),
    /// From data format 6 on: a [`Phase::Lock`] that has a holder, and waits.
    LockFor {
        /// The steps.
        steps: List<WireStep>,
        /// See [`LockTerms::hold_ms`].
        hold_ms: u32,
        /// See [`LockTerms::payload_size_max`].
        payload_size_max: u32,
        /// See [`TransactionWrite::holder`].
        holder: Holder,
    },
    /// From data format 6 on: see [`Phase::Recall`].
    Recall(List<WireStep>, Option<WireStamp>),
    /// From data format 6 on: see [`Phase::Settle`]. It may have no key, so its message has no event
    /// that could name the log.
    Settle {
        /// The id of the keyspace.
        keyspace: u64,
        /// The ring partition.
        partition: u32,
        /// The key; `None` for the whole log.
        key: Option<Blob>,
        /// The stamp up to which no lock may be left.
        at: WireStamp,
    },
    /// From data format 6 on: a [`Phase::Apply`] that has a holder.
    ApplyFor {
        /// The steps.
        steps: List<WireStep>,
        /// See [`TransactionWrite::holder`].
        holder: Holder,
        /// See [`TransactionWrite::waits`].
        waits: bool,
    },
}

/// A [`Step`] without its events.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct WireStep {
    /// The key.
    pub key: Blob,
    /// What must hold for it.
    pub expected: WireExpected,
    /// The kind of operation, and how many of the message's events it has.
    pub effect: WireEffect,
}

/// See [`Effect`]. Statuses store it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum WireEffect {
    /// A check.
    Check,
    /// A read, with the stamp of the value that it has found.
    Read(Option<WireStamp>),
    /// A write of this many events.
    Write(u16),
    /// An update.
    Update,
}

/// The outcome of a phase.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum TransactionAnswer {
    /// The steps were applied, locked or finished.
    Done {
        /// The first stamp of the try that was evaluated.
        first: WireStamp,
        /// One for each step.
        steps: List<StepOutcome>,
    },
    /// A step does not hold.
    Refused {
        /// Its place among the steps of this log.
        place: u8,
        /// Why.
        reason: StepRefusal,
    },
    /// The locks are gone.
    Released {
        /// All of them were still held.
        were_held: bool,
    },
    /// To `LockFor`: the steps have happened before, so no lock was taken.
    Found {
        /// The stamp of their transaction's decision, if it is known.
        decision: Option<WireStamp>,
    },
    /// From data format 6 on, in place of `Refused`, if the step's key has a value.
    RefusedFor {
        /// The step's place among the steps of this log.
        place: u8,
        /// Why it does not hold.
        reason: StepRefusal,
        /// The value.
        found: Box<Version>,
    },
}

impl TransactionAnswer {
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Done { steps, .. } => steps.iter().map(StepOutcome::size).sum(),
            Self::RefusedFor { found, .. } => found.attributes.len() + found.payload.len(),
            Self::Refused { .. } | Self::Released { .. } | Self::Found { .. } => 0,
        }
    }
}

impl WireEffect {
    /// The effect of an operation that has not read anything yet.
    pub(crate) fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Check => Self::Check,
            Operation::Read => Self::Read(None),
            Operation::Write(events) => {
                Self::Write(u16::try_from(events.len()).expect("bounded by APPEND_EVENTS_MAX"))
            }
            Operation::Update(_) => Self::Update,
        }
    }
}

impl From<Effect> for WireEffect {
    fn from(effect: Effect) -> Self {
        match effect {
            Effect::Check => Self::Check,
            Effect::Read(stamp) => Self::Read(stamp.map(WireStamp)),
            Effect::Write(count) => Self::Write(count),
            Effect::Update => Self::Update,
        }
    }
}

impl From<WireEffect> for Effect {
    fn from(effect: WireEffect) -> Self {
        match effect {
            WireEffect::Check => Self::Check,
            WireEffect::Read(stamp) => Self::Read(stamp.map(|it| it.0)),
            WireEffect::Write(count) => Self::Write(count),
            WireEffect::Update => Self::Update,
        }
    }
}

impl WirePhase {
    pub(super) fn of(write: &TransactionWrite) -> Self {
        let step = |step: &Step| WireStep {
            key: Blob(step.key.clone()),
            expected: step.expected.into(),
            effect: WireEffect::of(&step.operation),
        };
        let waits = write.waits;
        match &write.phase {
            Phase::Apply(steps) => match write.holder {
                Some(holder) => {
                    Self::ApplyFor { steps: steps.iter().map(step).collect(), holder, waits }
                }
                None => Self::Apply(steps.iter().map(step).collect()),
            },
            Phase::Lock(steps, terms) => {
                let LockTerms { hold_ms, payload_size_max, began_ms } = *terms;
                let steps = steps.iter().map(step).collect();
                match write.holder {
                    Some(holder) => Self::LockFor { steps, hold_ms, payload_size_max, holder },
                    None => Self::Lock { steps, hold_ms, payload_size_max, began_ms, waits },
                }
            }
            Phase::Recall(steps, decision) => {
                Self::Recall(steps.iter().map(step).collect(), decision.map(WireStamp))
            }
            Phase::Settle(key, at) => Self::Settle {
                keyspace: write.log.keyspace.0,
                partition: write.log.partition,
                key: key.clone().map(Blob),
                at: WireStamp(*at),
            },
            &Phase::Finish { ref locks, decision, wants_values } => {
                let lock =
                    |it: &Committed| (Blob(it.key.clone()), it.lock.into(), it.effect.into());
                let locks = locks.iter().map(lock).collect();
                Self::Finish { locks, decision: decision.into(), wants_values }
            }
            Phase::Release(locks) => Self::Release(
                locks.iter().map(|(key, stamp)| (Blob(key.clone()), WireStamp(*stamp))).collect(),
            ),
        }
    }

    /// Bytes of its keys.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Apply(steps)
            | Self::ApplyFor { steps, .. }
            | Self::Lock { steps, .. }
            | Self::LockFor { steps, .. }
            | Self::Recall(steps, _) => steps.iter().map(|it| it.key.len()).sum(),
            Self::Settle { key, .. } => key.as_ref().map_or(0, |key| key.len()),
            Self::Finish { locks, .. } => locks.iter().map(|(key, ..)| key.len()).sum(),
            Self::Release(locks) => locks.iter().map(|(key, _)| key.len()).sum(),
        }
    }

    /// The write with this phase and the events of its message. `None` if it is malformed.
    pub(super) fn complete(self, events: Vec<Event>) -> Option<TransactionWrite> {
        if let Self::Settle { keyspace, partition, key, at } = self {
            let log = LogId { keyspace: KeyspaceId(keyspace), partition };
            let phase = Phase::Settle(key.map(|it| it.0), at.0);
            let write = TransactionWrite::new(log, RequestId::default(), phase);
            return events.is_empty().then_some(write);
        }
        let mut events = events.into_iter();
        let head = events.next()?;
        let mut steps = |steps: List<WireStep>| {
            steps
                .0
                .into_iter()
                .map(|it| it.complete(&head, &mut events))
                .collect::<Option<Vec<_>>>()
        };
        let holder = match self {
            Self::ApplyFor { holder, .. } | Self::LockFor { holder, .. } => Some(holder),
            _ => None,
        };
        let waits =
            !matches!(self, Self::Lock { waits: false, .. } | Self::ApplyFor { waits: false, .. });
        let phase = match self {
            Self::Apply(list) | Self::ApplyFor { steps: list, .. } => Phase::Apply(steps(list)?),
            Self::Lock { steps: list, hold_ms, payload_size_max, began_ms, .. } => {
                let terms = LockTerms { hold_ms, payload_size_max, began_ms };
                Phase::Lock(steps(list)?, terms)
            }
            Self::LockFor { steps: list, hold_ms, payload_size_max, holder } => {
                let terms = LockTerms { hold_ms, payload_size_max, began_ms: holder.began_ms };
                Phase::Lock(steps(list)?, terms)
            }
            Self::Recall(list, decision) => Phase::Recall(steps(list)?, decision.map(|it| it.0)),
            Self::Settle { .. } => unreachable!("it has no events"),
            Self::Finish { locks, decision, wants_values } => {
                let lock = |(key, lock, effect): (Blob, WireStamp, WireEffect)| Committed {
                    key: key.0,
                    lock: lock.0,
                    effect: effect.into(),
                };
                let locks = locks.0.into_iter().map(lock).collect();
                Phase::Finish { locks, decision: decision.0, wants_values }
            }
            Self::Release(locks) => {
                Phase::Release(locks.0.into_iter().map(|(key, stamp)| (key.0, stamp.0)).collect())
            }
        };
        let mut write = TransactionWrite::new(head.log(), head.request, phase);
        write.holder = holder;
        write.waits = waits;
        write.repeated = head.repeated;
        let keys = write.keys();
        let is_valid = events.next().is_none()
            && (1..=TRANSACTION_STEPS_MAX).contains(&keys.len())
            && keys.iter().all(|key| (1..=LOCKED_KEY_SIZE_MAX).contains(&key.len()))
            && write.ticks() <= APPEND_EVENTS_MAX + TRANSACTION_STEPS_MAX;
        is_valid.then_some(write)
    }
}

impl WireStep {
    fn complete(self, head: &Event, events: &mut impl Iterator<Item = Event>) -> Option<Step> {
        let is_own = |event: &Event| {
            (event.log(), &event.key, event.role()) == (head.log(), &self.key.0, Role::Plain)
                && Annotation::strip(&event.attributes).len() + Annotation::SIZE_MAX
                    <= ATTRIBUTES_SIZE_MAX
        };
        let mut next = || events.next().filter(is_own);
        let operation = match self.effect {
            WireEffect::Check => Operation::Check,
            WireEffect::Read(_) => Operation::Read,
            WireEffect::Write(0) => return None,
            WireEffect::Write(count) => {
                Operation::Write((0..count).map(|_| next()).collect::<Option<_>>()?)
            }
            WireEffect::Update => Operation::Update(next()?),
        };
        Some(Step { key: self.key.0, expected: self.expected.of_key()?, operation })
    }
}

/// The events of the message that carries a write.
pub(super) fn events_of(write: &TransactionWrite) -> Vec<Event> {
    if matches!(write.phase, Phase::Settle(..)) {
        return Vec::new();
    }
    let head = Event {
        partition: write.log.partition,
        keyspace: write.log.keyspace,
        key: write.keys()[0].clone(),
        stamp: Stamp::ZERO,
        request: write.transaction,
        repeated: write.repeated,
        action: Action::Put,
        attributes: Bytes::new(),
        payload: Bytes::new(),
    };
    let events = write.steps().iter().flat_map(|step| step.operation.events()).cloned();
    std::iter::once(head).chain(events).collect()
}
