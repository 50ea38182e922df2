//! [`Retry`]: sends one request, and retries it until a node answers or the deadline passes.
//!
//! `Retry` is a state machine without I/O: each [`Event`] yields one [`Step`], which the driver
//! carries out. It allocates only after a failure. `docs/internals/retries.md` explains the
//! protocol.
//!
//! A *round* is one attempt at a node, plus a *hedge* (an attempt at a second node) if the first
//! node is silent. An attempt is *open* if it may have taken effect, or may still do so.
//!
//! Invariants (G2 in `GUARANTEES.md`):
//!
//! - All attempts have the same request id. The header's `attempt` counts the earlier open
//!   attempts, so that the coordinator looks for their event before it creates another.
//! - Each attempt of a write carries an upper limit for its stamp (`until`), and is stamped after
//!   the limits of all earlier open attempts.
//! - For a [`Caller`], no attempt has a later limit than the caller's, and none begins after the
//!   caller has left.
//! - A write that may have been sent never fails with "nothing happened".
//! - A write reports success only once no open attempt can create a duplicate event that would
//!   overwrite what other clients write afterwards.
//! - A conditional write is refused only by an attempt that was evaluated after all open attempts.
//! - Nothing outlives the deadline. The pause between rounds doubles, with jitter.
//! - A write that certainly did not happen is not retried if less time is left than an answer
//!   takes. Such a retry would only turn a clear failure into an unknown outcome.

mod policy;
mod round;
mod types;

use std::time::Duration;

use starling_clock::{Backoff, NodeId, Pauses};
use starling_mutation::{self as mutation, Mutation};
use starling_wire::{ErrorCode, ErrorKind, Header, Request, RequestId, Response, WireError};

use crate::health::Health;
use policy::{RetryPolicy, WRITE_HEDGE_DELAY_MIN, wait_for_limit};
pub use policy::{connect_timeout, timeout_ms};
use round::{Next, Outcome, Round};
pub use types::{
    Action, Caller, Cause, Context, Event, Failure, Nodes, Options, Progress, Role, Scope, Step,
};

/// The pauses between rounds, before jitter.
const BACKOFF: Backoff = Backoff::new(2, 200);

/// After this many refusals for an outdated ring epoch, the request stops naming an epoch. Any node
/// can then coordinate it. Waiting for a fresh topology might take longer than the request has
/// left.
const MISROUTED_MAX: u32 = 2;

/// A write that waits for a stamp limit to pass asks a node for the cluster time, if a fresh
/// reading may shorten the wait by more than this.
const DOUBT_MAX: Duration = Duration::from_millis(20);

/// The state of one request across its retries. See the module documentation.
#[derive(Debug)]
pub struct Retry {
    policy: RetryPolicy,
    state: State,
    /// The number of attempts that may have taken effect.
    unknown: u8,
    /// The highest stamp limit of the open attempts: no event of theirs can have a later time.
    until: u64,
    rounds: u32,
    /// The number of rounds that a node refused, possibly because they arrived after their limit.
    refused: u32,
    /// How many of those refusals were for an outdated ring epoch.
    misrouted: u32,
    /// The number of rounds that ended with a node's error after their limit.
    late: u32,
    /// The duration of the longest round so far.
    slowest: Duration,
    /// The next pause between two rounds, before jitter.
    pauses: Pauses,
    /// The nodes that have failed in the current pass over all nodes.
    tried: Vec<NodeId>,
    cause: Cause,
    /// A node that stayed silent, to report in the next [`Step`].
    avoid: Option<NodeId>,
    /// Whether the next [`Step`] asks the driver to refresh the topology and the cluster time.
    refresh: bool,
}

#[derive(Debug)]
enum State {
    Paused,
    Connecting(NodeId),
    Asking(Round),
    /// The write has its answer, but holds it back until the limits of its open attempts have
    /// passed.
    Settling(Role, Response),
    Done,
}

impl Retry {
    /// Prepares a request. Pass [`Event::Resume`] to start it.
    pub fn new(request: &Request, options: Options) -> Self {
        let is_first = options.caller.is_some_and(|caller| caller.is_first);
        Self {
            policy: RetryPolicy::new(request, options),
            state: State::Paused,
            unknown: u8::from(options.is_repeated && !is_first),
            until: options.after,
            rounds: 0,
            refused: 0,
            misrouted: 0,
            late: 0,
            slowest: Duration::ZERO,
            pauses: BACKOFF.pauses(),
            tried: Vec::new(),
            cause: Cause::default(),
            avoid: None,
            refresh: false,
        }
    }

    /// How many times the request was sent, not counting hedges.
    pub fn rounds(&self) -> u32 {
        self.rounds
    }

    /// Why the last round has failed, for people.
    pub fn problem(&self) -> &str {
        &self.cause.problem
    }

    /// A node that is more likely to answer than `node`.
    pub fn alternative(&self, nodes: &dyn Nodes, node: NodeId) -> Option<NodeId> {
        self.policy.alternative(nodes, node, &self.tried)
    }

    /// Advances the request by one event, and returns what the driver must do next.
    ///
    /// # Panics
    /// If the event does not follow from the last action.
    pub fn handle(&mut self, context: Context<'_>, event: Event) -> Step {
        let action = match (std::mem::replace(&mut self.state, State::Done), event) {
            (State::Asking(round), event) => self.continue_round(context, round, event),
            (State::Paused, Event::Resume) => self.begin_round(context),
            (State::Settling(role, answer), Event::Resume) => self.settle_on(context, role, answer),
            (State::Connecting(node), Event::Connected { usual_time, progress }) => {
                self.send(context, node, usual_time, progress)
            }
            (State::Connecting(node), Event::Unreachable(problem)) => {
                self.not_sent(context, node, problem)
            }
            (State::Paused | State::Connecting(_), Event::Aborted(problem)) => self.abort(problem),
            (state, event) => unreachable!("{event:?} in {state:?}"),
        };
        Step { action, avoid: self.avoid.take(), refresh: std::mem::take(&mut self.refresh) }
    }

    fn begin_round(&mut self, context: Context<'_>) -> Action {
        if let Some(reason) = self.policy.caller_forbids(context, self.until) {
            // A node's error from an earlier round names the cause better.
            return if self.cause.last.is_some() {
                self.give_up()
            } else {
                self.abort(reason.to_owned())
            };
        }
        let ahead = wait_for_limit(context, self.until);
        if self.rounds == 0 && !ahead.is_zero() {
            if self.policy.remaining(context.now) <= ahead {
                return self.abort("an earlier attempt may still take effect".to_owned());
            }
            self.state = State::Paused;
            return Action::Pause(context.now + ahead);
        }
        match self.choose(context.nodes) {
            Some(node) => {
                self.state = State::Connecting(node);
                Action::Connect(node)
            }
            None if self.unknown == 0 => Action::Done(Err(Failure::NoMembers)),
            None => self.abort("the cluster has no members".to_owned()),
        }
    }

    /// The number of earlier attempts that the coordinator is told about.
    fn earlier_attempts(&self) -> u8 {
        if mutation::is(Mutation::RepeatAsNew) {
            return 0;
        }
        // A proxy may have sent even a caller's first attempt twice. Only for a plain write does the
        // search cost a round trip, and replicas recognize its copy without one.
        let RetryPolicy { options, is_plain_write, .. } = &self.policy;
        self.unknown.max(u8::from(options.is_repeated && !is_plain_write))
    }

    /// Chooses the node for the next round.
    fn choose(&mut self, nodes: &dyn Nodes) -> Option<NodeId> {
        // A request for one specific node needs no member list. That is how the first node is
        // reached before the members are known.
        if let Scope::Node(node) = self.policy.options.scope {
            return Some(node);
        }
        let turn = nodes.next_turn();
        let mut picked = nodes.pick(turn, &self.tried, None);
        if picked.is_none_or(|(_, health)| health != Health::Good) {
            // Asking a healthy node again is better than trying one that is probably dead.
            let again = nodes.pick(turn, &[], None);
            let health = |picked: Option<(NodeId, Health)>| picked.map(|(_, health)| health);
            if picked.is_none() || health(again) < health(picked) {
                self.tried.clear();
                picked = again;
            }
        }
        picked.map(|(node, _)| node)
    }

    fn send(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        usual_time: Duration,
        progress: Progress,
    ) -> Action {
        let Context { now, session, nodes } = context;
        let policy = &self.policy;
        let silence = self.policy.silence();
        let mut delay = policy.hedge_delay(usual_time, self.refused, self.slowest);
        let observed = session.observed().max(self.until);
        let mut until = 0;
        if policy.options.is_write {
            // No other node may be asked while this attempt can still create an event, so the hedge
            // waits until the stamp limit.
            until = policy.limit(context, observed, policy.window(delay, self.late, self.slowest));
            delay = if until == 0 { silence } else { session.time_until(now, until) };
            // A deadline or a caller may leave almost no time, which does not make the node silent.
            delay = delay.max(WRITE_HEDGE_DELAY_MIN);
        }
        let delay = delay.min(silence);
        let header = Header {
            request: policy.options.id,
            attempt: self.earlier_attempts(),
            timeout_ms: policy.remaining_ms(now),
            epoch: if self.misrouted < MISROUTED_MAX { nodes.epoch() } else { 0 },
            observed,
            until,
        };
        self.rounds += 1;
        self.state = State::Asking(Round::new(now, node, header, delay, progress));
        Action::Send { header, wake_at: policy.after(now, delay) }
    }

    fn continue_round(&mut self, context: Context<'_>, mut round: Round, event: Event) -> Action {
        let policy = &self.policy;
        let node = round.node;
        let next = match event {
            Event::Answered(role, response) => round.handle_answer(context, policy, role, response),
            Event::Lost { role, sent } => round.handle_lost(context, policy, role, sent),
            Event::Timeout { sent, progress, quiet } => {
                let alternative = || self.alternative(context.nodes, node);
                round.handle_timeout(context, policy, sent, (progress, quiet), alternative)
            }
            Event::Aborted(problem) => {
                if round.open_hedge().is_some() {
                    self.count_unknown();
                }
                return self.abort(problem);
            }
            event => unreachable!("{event:?} in {round:?}"),
        };
        self.avoid = std::mem::take(&mut round.is_silent).then_some(node);
        match next {
            Next::Continue(action) => {
                self.state = State::Asking(round);
                action
            }
            Next::End { outcome, other } => {
                self.note_open(&round, &outcome, other);
                self.end_round(context, &round, outcome)
            }
        }
    }

    /// Records the attempts of a finished round that may still take effect.
    fn note_open(&mut self, round: &Round, outcome: &Outcome, other: Option<u64>) {
        let (is_open, has_succeeded) = match outcome {
            Outcome::Answer(_, Response::Error(error)) => {
                (error.kind() == ErrorKind::Unknown, false)
            }
            Outcome::Answer(..) => (false, true),
            Outcome::NotSent => (false, false),
            Outcome::NoAnswer => (true, false),
            Outcome::TimeUp { sent } => (*sent, false),
        };
        for until in [is_open.then_some(round.header.until), other].into_iter().flatten() {
            self.until = self.until.max(until);
            if !has_succeeded {
                self.count_unknown();
            }
        }
    }

    fn end_round(&mut self, context: Context<'_>, round: &Round, outcome: Outcome) -> Action {
        let now = context.now;
        let node = round.node;
        self.slowest = self.slowest.max(now.saturating_duration_since(round.asked_at));
        match outcome {
            Outcome::Answer(_, Response::Error(error)) => {
                self.late +=
                    u32::from(context.session.time_until(now, round.header.until).is_zero());
                self.take_error(context, node, error)
            }
            Outcome::Answer(role, answer) => {
                match &answer {
                    Response::Topology(topology) => {
                        context.session.note_time(now, round.asked_at, topology.time_ms);
                    }
                    // Only a first attempt tells the time: a retry may be answered with the stamp
                    // of an earlier attempt.
                    Response::Written { stamp, .. }
                    | Response::Appended { stamp, .. }
                    | Response::Updated { stamp, .. }
                        if round.header.attempt == 0 =>
                    {
                        context.session.note_stamp(round.asked_at, stamp.0);
                    }
                    _ => {}
                }
                self.settle(context, role, answer)
            }
            Outcome::NotSent => {
                self.not_sent(context, node, format!("the connection to node {node} is lost"))
            }
            Outcome::NoAnswer => {
                self.cause.problem = format!("node {node} stopped responding");
                self.policy.unanswered += 1;
                self.refresh = true;
                self.try_again(context, node)
            }
            Outcome::TimeUp { .. } => {
                // The last attempt may have had almost no time, so an earlier error from a node is
                // often the more useful part of the message.
                let before = self.cause.last.as_ref().map(|error| format!("{error}; then "));
                self.abort(format!(
                    "{}node {node} did not answer in time",
                    before.unwrap_or_default()
                ))
            }
        }
    }

    /// Returns the answer if no open attempt can supersede its event. Otherwise waits for their
    /// limits to pass.
    fn settle(&mut self, context: Context<'_>, role: Role, answer: Response) -> Action {
        if !self.policy.may_be_replaced(&answer, self.until) {
            return self.succeed(context, role, answer);
        }
        let Context { now, session, .. } = context;
        let open = session.time_until_past(now, self.until);
        // The estimate of the cluster time grows less certain with its age, which delays the moment
        // when the limit has surely passed. A refresh shortens that delay.
        let likely = session.time_until(now, self.until) + DOUBT_MAX;
        self.refresh |= likely < open;
        self.state = State::Settling(role, answer);
        Action::Pause(self.policy.after(now, open.min(likely)))
    }

    fn settle_on(&mut self, context: Context<'_>, role: Role, answer: Response) -> Action {
        if context.session.time_until_past(context.now, self.until).is_zero() {
            self.succeed(context, role, answer)
        } else if self.policy.remaining(context.now).is_zero() {
            self.count_unknown();
            self.give_up()
        } else {
            self.settle(context, role, answer)
        }
    }

    fn succeed(&self, context: Context<'_>, role: Role, answer: Response) -> Action {
        // Observing the limit makes the session's later writes newer than all attempts of this one.
        // A successful conditional write skips that: its other attempts can no longer create an
        // event, and their limits may be too far ahead for nodes to accept.
        if self.policy.is_plain_write
            || !matches!(
                answer,
                Response::Written { .. } | Response::Appended { .. } | Response::Updated { .. }
            )
        {
            context.session.observe(self.until);
        }
        context.session.observe_response(&answer);
        Action::Done(Ok((role, answer)))
    }

    /// Decides whether a node's error ends the request.
    fn take_error(&mut self, context: Context<'_>, node: NodeId, error: WireError) -> Action {
        let kind = error.kind();
        let code = error.code;
        // The refusal is the whole truth only if no earlier attempt may have taken effect.
        if kind == ErrorKind::ChangeRequest && self.unknown == 0 {
            return Action::Done(Err(Failure::Refused(error)));
        }
        self.cause = Cause { problem: error.to_string(), last: Some(error) };
        match kind {
            ErrorKind::ChangeRequest => return self.give_up(),
            ErrorKind::NothingHappened | ErrorKind::TryElsewhere => self.refused += 1,
            ErrorKind::Unknown => {}
        }
        self.misrouted += u32::from(code == ErrorCode::WrongEpoch);
        // Repeated refusals suggest that the estimate of the cluster time is wrong.
        self.refresh =
            matches!(code, ErrorCode::WrongEpoch | ErrorCode::ClockSkew) || 1 < self.refused;
        self.try_again(context, node)
    }

    fn not_sent(&mut self, context: Context<'_>, node: NodeId, problem: String) -> Action {
        // An error from a node is more informative than a failed connection to another node.
        if self.cause.last.is_none() {
            self.cause.problem = problem;
        }
        self.refresh = true;
        self.try_again(context, node)
    }

    /// Pauses before the next round, if there is time for one.
    fn try_again(&mut self, context: Context<'_>, failed: NodeId) -> Action {
        let Context { now, nodes, .. } = context;
        self.tried.push(failed);
        if nodes.is_closed() {
            return if self.unknown > 0 {
                self.give_up()
            } else {
                Action::Done(Err(Failure::Closed))
            };
        }
        if self.policy.caller_forbids(context, self.until).is_some() {
            return self.give_up();
        }
        let ahead = wait_for_limit(context, self.until);
        let pause =
            jittered(self.pauses.next_pause(), self.policy.options.id, self.rounds).max(ahead);
        // Leave time for twice the slowest answer so far. The first retry of an ordered write needs
        // less: its refusal may have come only after waiting for a cut, and the retry needs no more
        // than one further such wait.
        let times = if self.rounds == 1 && !self.policy.is_plain_write { 1 } else { 2 };
        let would_be_unknown = self.policy.options.is_write && self.unknown == 0;
        let needed = if would_be_unknown { times * self.slowest } else { Duration::ZERO };
        if self.policy.remaining(now) <= pause + needed {
            return self.give_up();
        }
        self.state = State::Paused;
        Action::Pause(now + pause)
    }

    fn count_unknown(&mut self) {
        if self.policy.options.is_write {
            self.unknown = self.unknown.saturating_add(1);
        }
    }

    fn abort(&mut self, problem: String) -> Action {
        self.cause.problem = problem;
        self.give_up()
    }

    fn give_up(&mut self) -> Action {
        let cause = std::mem::take(&mut self.cause);
        let is_unknown = self.unknown > 0 && !mutation::is(Mutation::DenyUnanswered);
        Action::Done(Err(if is_unknown {
            Failure::Unknown(cause)
        } else {
            Failure::NothingHappened(cause)
        }))
    }
}

/// A pseudo-random duration between half of `pause` and all of it, so that callers that failed
/// together do not retry together.
fn jittered(pause: Duration, id: RequestId, rounds: u32) -> Duration {
    let mixed = (id.client ^ id.sequence.rotate_left(32) ^ u64::from(rounds))
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let part = u32::try_from(mixed >> 54).expect("10 bits");
    pause / 2 + pause * part / 2048
}

#[cfg(test)]
mod tests;
