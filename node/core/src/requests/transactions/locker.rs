//! Takes the locks of all logs of a transaction. A [`Locker`] keeps track of them.
//!
//! It asks all logs at once, and waits in each. While it still waits for one log, it *gives way* in any
//! other log where an older write wants its lock: it releases that log's locks, and asks for them again.
//! This is wound-wait (Rosenkrantz et al., "System Level Concurrency Control for Distributed Database
//! Systems", 1978).
//!
//! In the older data format 5, locks do not name a holder that could give way. There the locker
//! first asks all logs without waiting. If a log is busy, it releases the locks of the later logs,
//! and then asks the logs one after the other.
//!
//! A *log* orders the writes of one partition, and a *part* is the transaction's steps in one log.
//! A *stamp* is the timestamp of a lock or an event. The locks of a part have consecutive stamps,
//! so the first stamp identifies them all. A *round* is a set of calls whose replies are handled
//! together. Other nodes *resolve* a lock that they consider abandoned: they release it, unless it
//! has committed.
//!
//! Invariants:
//!
//! - Transactions never deadlock: the oldest one waits only for those that already have all their
//!   locks.
//! - A refused step is reported only once every log has answered. An earlier attempt of the same
//!   request may have committed, and may itself have made the step's condition false.

use std::ops::ControlFlow;

use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Lock, LockTerms, Phase, sibling};
use starling_wire::codec::WireStamp;
use starling_wire::{StepOutcome, TRANSACTION_ID_PARTLY_USED};

use super::attempt::Attempt;
use super::calls::{Context, TransactionCall, TransactionReply, undecided};
use super::plan::{Part, RefusedStep};
use super::status::NamedLock;
use crate::base::error::Refusal;
use crate::logs::cuts::Settled;
use crate::peer::{TransactionAnswer, WireEffect};
use crate::requests::writes::ordered::LOST;
use crate::runtime::kernel::Kernel;

/// Once a lock is this many milliseconds old, nodes check whether it was abandoned. They need about
/// as long to notice that the holder's node has stopped responding.
const HOLD_MS: u32 = 500;
/// The hold time in data format 5, where an older lock is resolved without asking its holder.
const HOLD_MS_IN_FORMAT_5: u32 = 1_000;
/// The hold time doubles each time an attempt's locks are resolved while it still needs them, up to
/// this many times.
const DOUBLINGS_MAX: u32 = 3;

const _: () = assert!(HOLD_MS_IN_FORMAT_5 << DOUBLINGS_MAX <= LockTerms::HOLD_MS_MAX);

/// What a log has answered to the request for its locks.
#[derive(Clone, Debug, Default)]
enum Answer {
    /// The log has not answered yet, or its locks were released and must be asked for again.
    #[default]
    Pending,
    /// The locks are held. The first step's lock has this stamp.
    Held(Stamp, Vec<StepOutcome>),
    Refused(RefusedStep),
    /// An earlier attempt has already committed the steps. Holds the stamp of its decision, if that
    /// is known.
    Found(Option<Stamp>),
    /// The request's id was already used for different steps.
    Reused(Refusal),
    Failed(Refusal),
}

/// The result of the lock phase.
#[derive(Debug)]
pub(super) enum Locked {
    /// All keys are locked. Holds the outcomes of the steps, in the order of the client's request.
    All(Vec<StepOutcome>),
    Refused(RefusedStep),
    /// All keys to be written already have the request's events, so an earlier attempt has
    /// committed. Holds the stamp of its decision, if that is known.
    Found(Option<Stamp>),
    /// The request's id seems to be reused: only some of the keys to be written have an event with
    /// that id, or the event was written by different steps.
    Reused(Refusal),
    Failed(Refusal),
}

/// The state of one attempt's locks.
#[derive(Debug, Default)]
pub(super) struct Locker {
    /// The answer of each part's log, in the order of the parts.
    answers: Vec<Answer>,
    /// For each part, the first stamp of the locks that were released most recently.
    given_up: Vec<Option<Stamp>>,
    /// The parts that were asked for locks in this round. Empty in a round of releases.
    asked: Vec<usize>,
    /// The locks must be stamped after this time, because earlier ones could not commit.
    floor: HybridTime,
    restarts: u32,
}

/// Whether `lock` is one of the locks of `part` that begin at the stamp `first`.
fn is_among(lock: &Lock, part: &Part, first: Stamp) -> bool {
    let place = (0..).zip(&part.steps).find(|(_, step)| step.key == lock.key);
    lock.log == part.log && place.is_some_and(|(at, _)| sibling(first, at) == lock.stamp)
}

/// Builds the call that releases the locks of `part` that begin at the stamp `first`.
fn release_part(attempt: &Attempt, part: &Part, first: Stamp) -> TransactionCall {
    let locks = (0..).zip(&part.steps).map(|(at, step)| (step.key.clone(), sibling(first, at)));
    TransactionCall::release(part.log, attempt.plan.status, locks.collect())
}

/// Locks all keys of the attempt, with stamps after `floor`. If that fails, it releases the locks that
/// it has taken.
pub(super) async fn lock_all(cx: &mut Context, attempt: &Attempt, floor: HybridTime) -> Locked {
    let count = attempt.plan.parts.len();
    attempt.locker().begin(count, floor);
    lock_parts(cx, attempt, (0..count).collect(), attempt.plan.is_format_6).await;
    let locked = loop {
        let busy = match attempt.locker().progress(attempt) {
            ControlFlow::Break(locked) => break locked,
            ControlFlow::Continue(busy) => busy,
        };
        // Only data format 5 gets here. Waiting for a log while holding a later one could deadlock.
        let releases = attempt.locker().release_from(busy, attempt);
        cx.call_all(releases).await;
        lock_parts(cx, attempt, vec![busy], true).await;
    };
    if !matches!(locked, Locked::All(_)) {
        release(cx, attempt);
    }
    locked
}

/// Asks the logs of these parts for their locks. `waits` says whether a log waits for a locked key.
async fn lock_parts(cx: &mut Context, attempt: &Attempt, parts: Vec<usize>, waits: bool) {
    let calls = cx.kernel(|kernel| {
        let locker = attempt.locker();
        parts.iter().map(|at| locker.lock_part(*at, waits, attempt, kernel)).collect()
    });
    attempt.locker().asked = parts;
    let replies = cx.call_all(calls).await;
    let mut locker = attempt.locker();
    for (at, reply) in std::mem::take(&mut locker.asked).into_iter().zip(replies) {
        locker.answers[at] = answer_of(&attempt.plan.parts[at], reply, waits);
    }
}

/// Releases the attempt's locks, without waiting for that.
pub(super) fn release(cx: &Context, attempt: &Attempt) {
    cx.send_all(attempt.locker().release_from(0, attempt));
}

/// Releases the attempt's locks, and returns whether it still held all of them. If it locks again, it
/// asks for a longer hold time.
pub(super) async fn release_and_wait(cx: &mut Context, attempt: &Attempt) -> bool {
    attempt.locker().restarts += 1;
    let releases = attempt.locker().release_from(0, attempt);
    let was_held = |reply: TransactionReply| {
        reply.into_answer() == Ok(TransactionAnswer::Released { were_held: true })
    };
    cx.call_all(releases).await.into_iter().all(was_held)
}

impl Locker {
    fn begin(&mut self, parts: usize, floor: HybridTime) {
        self.answers = vec![Answer::Pending; parts];
        self.given_up.resize(parts, None);
        self.floor = floor;
    }

    /// `Break` with the result if the lock phase has ended. Otherwise `Continue` with the index of the
    /// first part that is not locked yet, because its log was busy.
    fn progress(&self, attempt: &Attempt) -> ControlFlow<Locked, usize> {
        if let Some(obstacle) = self.obstacle(attempt) {
            return ControlFlow::Break(obstacle);
        }
        let mut by_part = Vec::with_capacity(self.answers.len());
        for (at, answer) in self.answers.iter().enumerate() {
            let Answer::Held(_, outcomes) = answer else { return ControlFlow::Continue(at) };
            by_part.push(outcomes.clone());
        }
        ControlFlow::Break(attempt.plan.in_order(by_part).map_or_else(Locked::Refused, Locked::All))
    }

    /// The result of the lock phase, if the answers so far end it without all keys locked.
    fn obstacle(&self, attempt: &Attempt) -> Option<Locked> {
        let mut found = Vec::new();
        let mut refusals = Vec::new();
        let mut failure = None;
        for answer in &self.answers {
            match answer {
                Answer::Pending | Answer::Held(..) => {}
                Answer::Refused(refused) => refusals.push(refused.clone()),
                Answer::Found(decision) => found.push(*decision),
                Answer::Reused(refusal) => return Some(Locked::Reused(refusal.clone())),
                Answer::Failed(refusal) => failure = Some(Locked::Failed(refusal.clone())),
            }
        }
        let written = attempt.plan.parts.iter().filter(|part| part.writes()).count();
        if !found.is_empty() && found.len() == written {
            return Some(Locked::Found(found.into_iter().max().flatten()));
        }
        let partly_used = Locked::Reused(Refusal::Malformed(TRANSACTION_ID_PARTLY_USED));
        let refused = refusals.into_iter().min_by_key(|refused| refused.step).map(Locked::Refused);
        failure.or((!found.is_empty()).then_some(partly_used)).or(refused)
    }

    fn lock_part(
        &self,
        at: usize,
        waits: bool,
        attempt: &Attempt,
        kernel: &Kernel,
    ) -> TransactionCall {
        let hold_ms = if attempt.plan.is_format_6 { HOLD_MS } else { HOLD_MS_IN_FORMAT_5 };
        let terms = LockTerms {
            hold_ms: hold_ms << self.restarts.min(DOUBLINGS_MAX),
            payload_size_max: kernel.limits.payload_size_max.try_into().unwrap_or(u32::MAX),
            began_ms: attempt.holder.began_ms,
        };
        let mut bounds = attempt.bounds(kernel);
        bounds.seen = bounds.seen.max(self.floor);
        let part = &attempt.plan.parts[at];
        attempt.call(part, Phase::Lock(part.steps.clone(), terms), waits, bounds)
    }

    /// Finds the reply that has granted `lock` in the current round. Returns the reply's index in
    /// `replies`, and the stamp of the first lock that it granted.
    fn find_reply(
        &self,
        lock: &Lock,
        attempt: &Attempt,
        replies: &[Option<TransactionReply>],
    ) -> Option<(usize, Stamp)> {
        let place = self.asked.iter().position(|at| attempt.plan.parts[*at].log == lock.log)?;
        let Some(TransactionReply::Write(Ok(Settled::Transacted(TransactionAnswer::Done {
            first,
            ..
        })))) = replies.get(place)?
        else {
            return None;
        };
        is_among(lock, &attempt.plan.parts[self.asked[place]], first.0).then_some((place, first.0))
    }

    /// Whether the attempt holds `lock`, or is releasing it. `replies` are those of the current round.
    pub(super) fn holds_or_releases(
        &self,
        lock: &Lock,
        attempt: &Attempt,
        replies: &[Option<TransactionReply>],
    ) -> bool {
        let held = self.answers.iter().map(|answer| match answer {
            Answer::Held(first, _) => Some(*first),
            _ => None,
        });
        let firsts = held.zip(&self.given_up).map(|(held, given_up)| [held, *given_up]);
        let mut parts = attempt.plan.parts.iter().zip(firsts);
        parts
            .any(|(part, firsts)| firsts.iter().flatten().any(|first| is_among(lock, part, *first)))
            || self.find_reply(lock, attempt, replies).is_some()
    }

    /// Releases `lock` and the other locks of its log for an older write, but only if the current
    /// round still waits for another log.
    ///
    /// Returns the index of the reply that granted the locks, the call that releases them, and the call
    /// that asks for them again. The reply to the last one replaces the old reply.
    pub(super) fn give_way(
        &mut self,
        lock: &Lock,
        attempt: &Attempt,
        replies: &[Option<TransactionReply>],
        kernel: &Kernel,
    ) -> Option<(usize, TransactionCall, TransactionCall)> {
        if replies.iter().all(Option::is_some) || mutation::is(Mutation::NeverGiveWay) {
            return None;
        }
        let (place, first) = self.find_reply(lock, attempt, replies)?;
        let at = self.asked[place];
        self.given_up[at] = Some(first);
        let release = release_part(attempt, &attempt.plan.parts[at], first);
        Some((place, release, self.lock_part(at, true, attempt, kernel)))
    }

    /// Builds a call that releases `lock` again if the attempt has already given it up, because the
    /// first release may have failed.
    pub(super) fn release_again(&self, lock: &Lock, attempt: &Attempt) -> Option<TransactionCall> {
        let mut parts = attempt.plan.parts.iter().zip(&self.given_up);
        parts.find_map(|(part, first)| {
            let first = first.filter(|first| is_among(lock, part, *first))?;
            Some(release_part(attempt, part, first))
        })
    }

    /// Builds the calls that release the locks of the parts from this index on.
    fn release_from(&mut self, from: usize, attempt: &Attempt) -> Vec<TransactionCall> {
        let mut calls = Vec::new();
        for (at, answer) in self.answers.iter_mut().enumerate().skip(from) {
            if let Answer::Held(first, _) = std::mem::take(answer) {
                self.given_up[at] = Some(first);
                calls.push(release_part(attempt, &attempt.plan.parts[at], first));
            }
        }
        calls
    }

    /// Lists the locks that are held, in the form in which a commit decision stores them.
    pub(super) fn names(&self, attempt: &Attempt) -> Vec<NamedLock> {
        let mut names = Vec::with_capacity(attempt.plan.count);
        for (part, answer) in attempt.plan.parts.iter().zip(&self.answers) {
            let Answer::Held(first, outcomes) = answer else { continue };
            for ((at, step), outcome) in (0..).zip(&part.steps).zip(outcomes) {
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
                    stamp: WireStamp(sibling(*first, at)),
                    effect,
                });
            }
        }
        names
    }
}

fn answer_of(part: &Part, reply: TransactionReply, was_waiting: bool) -> Answer {
    match reply.into_answer() {
        Ok(TransactionAnswer::Done { first, steps }) if steps.len() == part.steps.len() => {
            Answer::Held(first.0, steps.0)
        }
        Ok(TransactionAnswer::Refused { place, reason }) => {
            Answer::Refused(part.refused_step(place, reason, None))
        }
        Ok(TransactionAnswer::RefusedFor { place, reason, found }) => {
            Answer::Refused(part.refused_step(place, reason, Some(found)))
        }
        Ok(TransactionAnswer::Found { decision }) => Answer::Found(decision.map(|stamp| stamp.0)),
        Ok(_) => Answer::Failed(undecided(LOST)),
        Err(Refusal::KeyLocked) if !was_waiting => Answer::Pending,
        Err(refusal @ Refusal::Malformed(_)) => Answer::Reused(refusal),
        Err(refusal) => Answer::Failed(undecided(refusal)),
    }
}
