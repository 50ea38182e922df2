//! [`Locker`]: takes the locks of all logs of a transaction.
//!
//! It first asks all logs at once, without waiting. If a log is busy, it releases the locks of the
//! later logs, and then asks one log after the other, waiting in each.
//!
//! Invariant: a transaction waits only for a log that comes after all logs in which it holds locks.
//! So no transactions wait for each other in a circle.

use starling_clock::{HybridTime, Stamp};
use starling_storage::{LockTerms, Phase, TransactionWrite, sibling};
use starling_wire::StepOutcome;
use starling_wire::codec::WireStamp;

use super::Attempt;
use super::plan::Blame;
use super::status::NamedLock;
use super::turn::{Call, Reply, Turn, undecided};
use crate::base::error::Refusal;
use crate::peer::{TransactionAnswer, WireEffect};
use crate::requests::writes::ordered::LOST;

/// How long locks may be held before they are overdue, in milliseconds. A dead coordinator holds its
/// keys up for that long.
const HOLD_MS: u32 = 1_000;
/// The time doubles whenever the locks of an attempt were resolved too early, at most this often.
const DOUBLINGS_MAX: u32 = 3;

/// The locks of one log.
#[derive(Clone, Debug)]
struct Held {
    /// The stamp of the first step's lock.
    first: Stamp,
    outcomes: Vec<StepOutcome>,
}

/// How the locker has ended.
#[derive(Debug)]
pub(super) enum Locked {
    /// All keys are locked. These are the outcomes, in the order of the client's request.
    All(Vec<StepOutcome>),
    Refused(Blame),
    Failed(Refusal),
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Locker {
    /// By part.
    held: Vec<Option<Held>>,
    /// The parts that were asked for locks in this round. Empty in a round of releases.
    asked: Vec<usize>,
    /// The locks must be stamped after this.
    floor: HybridTime,
    restarts: u32,
}

impl Locker {
    /// Asks all logs at once, for locks that are stamped after `floor`.
    pub(super) fn begin(&mut self, attempt: &Attempt, floor: HybridTime, turn: &mut Turn<'_>) {
        self.held = vec![None; attempt.plan.parts.len()];
        self.floor = floor;
        self.ask((0..self.held.len()).collect(), false, attempt, turn);
    }

    /// Releases the locks, and takes them again for a longer time, with stamps after `floor`.
    pub(super) fn restart(&mut self, attempt: &Attempt, floor: HybridTime, turn: &mut Turn<'_>) {
        self.restarts += 1;
        self.floor = floor;
        self.asked.clear();
        turn.awaited.extend(self.release_from(0, attempt));
        if turn.awaited.is_empty() {
            self.begin(attempt, floor, turn);
        }
    }

    /// Takes the replies of a round. Unless all keys are locked, the locks are released at the end.
    pub(super) fn handle(
        &mut self,
        replies: Vec<Reply>,
        attempt: &Attempt,
        turn: &mut Turn<'_>,
    ) -> Option<Locked> {
        let ended = self.take(replies, attempt).or_else(|| self.go_on(attempt, turn))?;
        if !matches!(ended, Locked::All(_)) {
            turn.detached.extend(self.release(attempt));
        }
        Some(ended)
    }

    /// Notes the locks that were taken. Returns why the locker ends, if it does.
    fn take(&mut self, replies: Vec<Reply>, attempt: &Attempt) -> Option<Locked> {
        let was_waiting = self.asked.len() == 1;
        let mut blame: Option<Blame> = None;
        let mut failure = None;
        for (at, reply) in std::mem::take(&mut self.asked).into_iter().zip(replies) {
            let part = &attempt.plan.parts[at];
            match reply.into_answer() {
                Ok(TransactionAnswer::Done { first, steps }) if steps.len() == part.steps.len() => {
                    self.held[at] = Some(Held { first: first.0, outcomes: steps.0 });
                }
                Ok(TransactionAnswer::Refused { place, reason }) => {
                    blame = blame
                        .into_iter()
                        .chain([part.blame(place, reason)])
                        .min_by_key(|it| it.step);
                }
                Err(Refusal::KeyLocked) if !was_waiting => {}
                Err(refusal) => failure = Some(undecided(refusal)),
                Ok(_) => failure = Some(undecided(LOST)),
            }
        }
        blame.map(Locked::Refused).or(failure.map(Locked::Failed))
    }

    fn go_on(&mut self, attempt: &Attempt, turn: &mut Turn<'_>) -> Option<Locked> {
        let Some(missing) = self.held.iter().position(Option::is_none) else {
            let by_part = self.held.iter().flatten().map(|it| it.outcomes.clone()).collect();
            return Some(attempt.plan.in_order(by_part).map_or_else(Locked::Refused, Locked::All));
        };
        turn.awaited.extend(self.release_from(missing, attempt));
        if turn.awaited.is_empty() {
            self.ask(vec![missing], true, attempt, turn);
        }
        None
    }

    fn ask(&mut self, parts: Vec<usize>, waits: bool, attempt: &Attempt, turn: &mut Turn<'_>) {
        let terms = LockTerms {
            hold_ms: HOLD_MS << self.restarts.min(DOUBLINGS_MAX),
            payload_size_max: turn.kernel.limits.payload_size_max.try_into().unwrap_or(u32::MAX),
            began_ms: attempt.began_ms,
            waits,
        };
        let mut bounds = attempt.bounds(turn.kernel);
        bounds.seen = bounds.seen.max(self.floor);
        for part in parts.iter().map(|at| &attempt.plan.parts[*at]) {
            let phase = Phase::Lock(part.steps.clone(), terms);
            turn.awaited
                .push(Call::Write(TransactionWrite::new(part.log, attempt.plan.id, phase), bounds));
        }
        self.asked = parts;
    }

    /// The calls that release all locks.
    pub(super) fn release(&mut self, attempt: &Attempt) -> Vec<Call> {
        self.release_from(0, attempt)
    }

    fn release_from(&mut self, from: usize, attempt: &Attempt) -> Vec<Call> {
        let held = attempt.plan.parts.iter().zip(&mut self.held).skip(from);
        let held = held.filter_map(|(part, held)| Some((part, held.take()?.first)));
        held.map(|(part, first)| {
            let locks = (0..).zip(&part.steps).map(|(at, it)| (it.key.clone(), sibling(first, at)));
            Call::release(part.log, attempt.plan.id, locks.collect())
        })
        .collect()
    }

    /// The locks that are held, as a decision names them.
    pub(super) fn names(&self, attempt: &Attempt) -> Vec<NamedLock> {
        let mut names = Vec::with_capacity(attempt.plan.count);
        for (part, held) in attempt.plan.parts.iter().zip(&self.held) {
            let Some(held) = held else { continue };
            for ((at, step), outcome) in (0..).zip(&part.steps).zip(&held.outcomes) {
                let effect = match outcome {
                    StepOutcome::Read(Some(version))
                        if version.action == starling_wire::Action::Put =>
                    {
                        WireEffect::Read(Some(version.stamp))
                    }
                    _ => WireEffect::of(&step.operation),
                };
                names.push(NamedLock {
                    keyspace: part.log.keyspace.0,
                    created: part.created.into(),
                    key: step.key.clone().into(),
                    stamp: WireStamp(sibling(held.first, at)),
                    effect,
                });
            }
        }
        names
    }
}
