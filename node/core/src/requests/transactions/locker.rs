//! [`Locker`]: takes the locks of all logs of a transaction.
//!
//! It asks all logs at once, and waits in each. While it still waits for one log, it *gives way* in any
//! other log where an older write wants its lock: it releases that log's locks, and asks for them again.
//! This is wound-wait (Rosenkrantz et al., "System Level Concurrency Control for Distributed Database
//! Systems", 1978).
//!
//! Locks of data format 5 name no holder that could give way. There it first asks all logs without
//! waiting. If a log is busy, it releases the locks of the later logs, and asks one after the other.
//!
//! Invariants:
//!
//! - No transactions wait for each other in a circle: the oldest waits only for those that have all
//!   their locks.
//! - It reports a refusal only once every log has answered. The request may have happened before, and
//!   have made the condition false.

use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Lock, LockTerms, Phase, sibling};
use starling_wire::codec::WireStamp;
use starling_wire::{StepOutcome, TRANSACTION_ID_PARTLY_USED};

use super::attempt::Attempt;
use super::plan::{Blame, Part};
use super::status::NamedLock;
use super::turn::{Call, Reply, Turn, undecided};
use crate::base::error::Refusal;
use crate::logs::cuts::Settled;
use crate::peer::{TransactionAnswer, WireEffect};
use crate::requests::writes::ordered::LOST;
use crate::runtime::kernel::Kernel;

/// After this long, nodes check whether a lock was abandoned, in milliseconds. It takes them about as
/// long to notice that its holder's node has fallen silent.
const HOLD_MS: u32 = 500;
/// The same in data format 5, where the lock is then resolved without a check.
const HOLD_MS_IN_FORMAT_5: u32 = 1_000;
/// The time doubles whenever the locks of an attempt were resolved too early, at most this often.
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
    Refused(Blame),
    /// The steps have happened before, by the decision with this stamp if that is known.
    Found(Option<Stamp>),
    /// Other steps have used the request's id.
    Reused(Refusal),
    Failed(Refusal),
}

/// How the locker has ended.
#[derive(Debug)]
pub(super) enum Locked {
    /// All keys are locked. These are the outcomes, in the order of the client's request.
    All(Vec<StepOutcome>),
    Refused(Blame),
    /// All written keys have the request's events, by the decision with this stamp if that is known.
    Found(Option<Stamp>),
    /// Only some written keys have an event of the request, or other steps have written it.
    Reused(Refusal),
    Failed(Refusal),
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Locker {
    /// By part.
    answers: Vec<Answer>,
    /// For each part, the first stamp of the locks that were released most recently.
    given_up: Vec<Option<Stamp>>,
    /// The parts that were asked for locks in this round. Empty in a round of releases.
    asked: Vec<usize>,
    /// The locks must be stamped after this.
    floor: HybridTime,
    restarts: u32,
}

/// Whether `lock` is among those of a part, of which the first has the stamp `first`.
fn is_among(lock: &Lock, part: &Part, first: Stamp) -> bool {
    let place = (0..).zip(&part.steps).find(|(_, step)| step.key == lock.key);
    lock.log == part.log && place.is_some_and(|(at, _)| sibling(first, at) == lock.stamp)
}

/// The call that releases the locks of a part, of which the first has the stamp `first`.
fn release_part(attempt: &Attempt, part: &Part, first: Stamp) -> Call {
    let locks = (0..).zip(&part.steps).map(|(at, it)| (it.key.clone(), sibling(first, at)));
    Call::release(part.log, attempt.plan.status, locks.collect())
}

impl Locker {
    /// Asks all logs at once, for locks that are stamped after `floor`.
    pub(super) fn begin(&mut self, attempt: &Attempt, floor: HybridTime, turn: &mut Turn<'_>) {
        let parts = attempt.plan.parts.len();
        self.answers = vec![Answer::Pending; parts];
        self.given_up.resize(parts, None);
        self.floor = floor;
        self.ask((0..parts).collect(), attempt.plan.is_format_6, attempt, turn);
    }

    /// Releases the locks, and takes them again for a longer time, with stamps after `floor`.
    pub(super) fn restart(&mut self, attempt: &Attempt, floor: HybridTime, turn: &mut Turn<'_>) {
        self.restarts += 1;
        self.floor = floor;
        self.asked.clear();
        turn.awaited.extend(self.release(attempt));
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
        let was_waiting = attempt.plan.is_format_6 || self.asked.len() == 1;
        for (at, reply) in std::mem::take(&mut self.asked).into_iter().zip(replies) {
            self.answers[at] = answer_of(&attempt.plan.parts[at], reply, was_waiting);
        }
        let ended = self.obstacle(attempt).or_else(|| self.go_on(attempt, turn))?;
        if !matches!(ended, Locked::All(_)) {
            turn.detached.extend(self.release(attempt));
        }
        Some(ended)
    }

    /// Why the answers end the locker without all locks, if they do.
    fn obstacle(&self, attempt: &Attempt) -> Option<Locked> {
        let mut found = Vec::new();
        let mut blames = Vec::new();
        let mut failure = None;
        for answer in &self.answers {
            match answer {
                Answer::Pending | Answer::Held(..) => {}
                Answer::Refused(blame) => blames.push(*blame),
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
        let refused = blames.into_iter().min_by_key(|blame| blame.step).map(Locked::Refused);
        failure.or((!found.is_empty()).then_some(partly_used)).or(refused)
    }

    fn go_on(&mut self, attempt: &Attempt, turn: &mut Turn<'_>) -> Option<Locked> {
        let outcomes = |answer: &Answer| match answer {
            Answer::Held(_, outcomes) => Some(outcomes.clone()),
            _ => None,
        };
        let Some(missing) = self.answers.iter().position(|it| matches!(it, Answer::Pending)) else {
            let by_part = self.answers.iter().filter_map(outcomes).collect();
            return Some(attempt.plan.in_order(by_part).map_or_else(Locked::Refused, Locked::All));
        };
        turn.awaited.extend(self.release_from(missing, attempt));
        if turn.awaited.is_empty() && attempt.plan.is_format_6 {
            self.begin(attempt, self.floor, turn);
        } else if turn.awaited.is_empty() {
            self.ask(vec![missing], true, attempt, turn);
        }
        None
    }

    fn ask(&mut self, parts: Vec<usize>, waits: bool, attempt: &Attempt, turn: &mut Turn<'_>) {
        let calls = parts.iter().map(|at| self.lock_part(*at, waits, attempt, turn.kernel));
        turn.awaited.extend(calls);
        self.asked = parts;
    }

    fn lock_part(&self, at: usize, waits: bool, attempt: &Attempt, kernel: &Kernel) -> Call {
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

    /// Finds the reply that has granted `lock` in the current round. Returns its index in `replies`, and
    /// the stamp of the first lock that it has granted.
    fn find_reply(
        &self,
        lock: &Lock,
        attempt: &Attempt,
        replies: &[Option<Reply>],
    ) -> Option<(usize, Stamp)> {
        let place = self.asked.iter().position(|at| attempt.plan.parts[*at].log == lock.log)?;
        let Some(Reply::Write(Ok(Settled::Transacted(TransactionAnswer::Done { first, .. })))) =
            replies.get(place)?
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
        replies: &[Option<Reply>],
    ) -> bool {
        let held = self.answers.iter().map(|answer| match answer {
            Answer::Held(first, _) => Some(*first),
            _ => None,
        });
        let firsts = held.zip(&self.given_up).map(|(held, given_up)| [held, *given_up]);
        let mut parts = attempt.plan.parts.iter().zip(firsts);
        parts.any(|(part, firsts)| firsts.iter().flatten().any(|it| is_among(lock, part, *it)))
            || self.find_reply(lock, attempt, replies).is_some()
    }

    /// Gives up `lock` if the current round still waits for another log. Returns the place of the
    /// lock's reply, and the call whose reply replaces it.
    pub(super) fn give_way(
        &mut self,
        lock: &Lock,
        attempt: &Attempt,
        replies: &[Option<Reply>],
        turn: &mut Turn<'_>,
    ) -> Option<(usize, Call)> {
        if replies.iter().all(Option::is_some) || mutation::is(Mutation::NeverGiveWay) {
            return None;
        }
        let (place, first) = self.find_reply(lock, attempt, replies)?;
        let at = self.asked[place];
        self.given_up[at] = Some(first);
        turn.detached.push(release_part(attempt, &attempt.plan.parts[at], first));
        Some((place, self.lock_part(at, true, attempt, turn.kernel)))
    }

    /// The call that releases `lock` again, if the attempt has given it up. The first release may have
    /// failed.
    pub(super) fn release_again(&self, lock: &Lock, attempt: &Attempt) -> Option<Call> {
        let mut parts = attempt.plan.parts.iter().zip(&self.given_up);
        parts.find_map(|(part, first)| {
            let first = first.filter(|first| is_among(lock, part, *first))?;
            Some(release_part(attempt, part, first))
        })
    }

    /// The calls that release all locks.
    pub(super) fn release(&mut self, attempt: &Attempt) -> Vec<Call> {
        self.release_from(0, attempt)
    }

    fn release_from(&mut self, from: usize, attempt: &Attempt) -> Vec<Call> {
        let mut calls = Vec::new();
        for (at, answer) in self.answers.iter_mut().enumerate().skip(from) {
            if let Answer::Held(first, _) = std::mem::take(answer) {
                self.given_up[at] = Some(first);
                calls.push(release_part(attempt, &attempt.plan.parts[at], first));
            }
        }
        calls
    }

    /// The locks that are held, as a decision names them.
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

fn answer_of(part: &Part, reply: Reply, was_waiting: bool) -> Answer {
    match reply.into_answer() {
        Ok(TransactionAnswer::Done { first, steps }) if steps.len() == part.steps.len() => {
            Answer::Held(first.0, steps.0)
        }
        Ok(TransactionAnswer::Refused { place, reason }) => {
            Answer::Refused(part.blame(place, reason))
        }
        Ok(TransactionAnswer::Found { decision }) => Answer::Found(decision.map(|it| it.0)),
        Ok(_) => Answer::Failed(undecided(LOST)),
        Err(Refusal::KeyLocked) if !was_waiting => Answer::Pending,
        Err(refusal @ Refusal::Malformed(_)) => Answer::Reused(refusal),
        Err(refusal) => Answer::Failed(undecided(refusal)),
    }
}
