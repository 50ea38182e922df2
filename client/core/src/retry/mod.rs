//! [`Retry`]: one request with its retries, until there is an answer or the deadline has passed.
//!
//! It is a value: each [`Event`] yields one [`Step`], which the driver carries out. It allocates
//! only after a failure. `docs/internals/retries.md` explains the protocol.
//!
//! Invariants (G2 in `GUARANTEES.md`):
//!
//! - All attempts have the same request id. `attempt` counts earlier ones that may have taken
//!   effect, so that the coordinator looks for their event before it makes another.
//! - Each attempt of a write has a limit for its stamp (`until`), and is stamped after the limits
//!   of all earlier ones that are open.
//! - A write that may have been sent never fails with "nothing happened".
//! - A write has succeeded once no attempt can make another event that is newer than what others
//!   write from then on.
//! - A conditional write is refused only by an attempt that was judged after all open ones.
//! - Nothing outlives the deadline. The pause between rounds doubles, with jitter.
//! - A write that certainly did not happen is not retried if less time is left than an answer
//!   takes. The retry would only make the outcome unknown.

mod round;
mod terms;
mod types;

use std::time::Duration;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::{ErrorCode, ErrorKind, Header, Request, RequestId, Response, WireError};

use crate::standing::Standing;
use round::{Next, Outcome, Round};
use terms::Terms;
pub use terms::{connect_timeout, timeout_ms};
pub use types::{
    Action, Cause, Context, Event, Failure, Nodes, Options, Progress, Role, Scope, Step,
};

/// Pause before the second round, and the longest pause.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How far an attempt may be stamped ahead of the cluster time, because of the ones before it.
const AHEAD_MAX: Duration = Duration::from_millis(100);

/// After this many refusals of its layout, a request names none. Any node can coordinate it, and the
/// refresh may take longer than it has.
const MISROUTED_MAX: u32 = 2;

/// A write that waits for a limit asks for the cluster time if that may save it more than this.
const DOUBT_MAX: Duration = Duration::from_millis(20);

/// See the module documentation.
#[derive(Debug)]
pub struct Retry {
    terms: Terms,
    state: State,
    /// Attempts that may have taken effect.
    unknown: u8,
    /// The greatest time that an event of attempts without a clear answer may have.
    until: u64,
    rounds: u32,
    /// Rounds that were refused, maybe because they arrived too late.
    refused: u32,
    /// Those of them that named an old layout.
    misrouted: u32,
    /// The longest round.
    slowest: Duration,
    pause: Duration,
    /// Nodes that failed in this pass over all nodes.
    tried: Vec<NodeId>,
    cause: Cause,
    /// For the next [`Step`].
    avoid: Option<NodeId>,
    refresh: bool,
}

#[derive(Debug)]
enum State {
    Paused,
    Connecting(NodeId),
    Asking(Round),
    /// The write has this answer, and waits until the limits of its open attempts have passed.
    Settling(Role, Response),
    Done,
}

impl Retry {
    /// A request that begins with [`Event::Resume`].
    pub fn new(request: &Request, options: Options) -> Self {
        Self {
            terms: Terms::new(request, options),
            state: State::Paused,
            unknown: u8::from(options.is_repeated),
            until: 0,
            rounds: 0,
            refused: 0,
            misrouted: 0,
            slowest: Duration::ZERO,
            pause: PAUSE_FIRST,
            tried: Vec::new(),
            cause: Cause::default(),
            avoid: None,
            refresh: false,
        }
    }

    /// How many times the request was sent, without hedges.
    pub fn rounds(&self) -> u32 {
        self.rounds
    }

    /// A node that is more likely to answer than `node`.
    pub fn alternative(&self, nodes: &dyn Nodes, node: NodeId) -> Option<NodeId> {
        self.terms.alternative(nodes, node, &self.tried)
    }

    /// Takes an event.
    ///
    /// # Panics
    /// If the event does not follow from the last action.
    pub fn handle(&mut self, context: Context<'_>, event: Event) -> Step {
        let action = match (std::mem::replace(&mut self.state, State::Done), event) {
            (State::Asking(round), event) => self.continue_round(context, round, event),
            (State::Paused, Event::Resume) => self.begin_round(context.nodes),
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

    fn begin_round(&mut self, nodes: &dyn Nodes) -> Action {
        match self.choose(nodes) {
            Some(node) => {
                self.state = State::Connecting(node);
                Action::Connect(node)
            }
            None if self.unknown == 0 => Action::Done(Err(Failure::NoMembers)),
            None => self.abort("the cluster has no members".to_owned()),
        }
    }

    /// The next node to ask.
    fn choose(&mut self, nodes: &dyn Nodes) -> Option<NodeId> {
        // The first node is asked before the members are known.
        if let Scope::Node(node) = self.terms.options.scope {
            return Some(node);
        }
        let turn = nodes.next_turn();
        let mut picked = nodes.pick(turn, &self.tried, None);
        if picked.is_none_or(|(_, standing)| standing != Standing::Good) {
            // One that has answered is asked again before one that is likely dead.
            let again = nodes.pick(turn, &[], None);
            let standing =
                |picked: Option<(NodeId, Standing)>| picked.map(|(_, standing)| standing);
            if picked.is_none() || standing(again) < standing(picked) {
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
        let terms = &self.terms;
        let silence = self.terms.silence();
        let mut delay = terms.hedge_delay(usual_time, self.refused, self.slowest);
        let observed = session.observed().max(self.until);
        let mut until = 0;
        if terms.options.is_write {
            // Nobody else can be asked as long as this attempt may make an event.
            until = session.time_after(now, observed, delay);
            delay = if until == 0 { silence } else { session.time_until(now, until) };
        }
        let delay = delay.min(silence);
        let header = Header {
            request: terms.options.id,
            attempt: if mutation::is(Mutation::RepeatAsNew) { 0 } else { self.unknown },
            timeout_ms: terms.remaining_ms(now),
            epoch: if self.misrouted < MISROUTED_MAX { nodes.epoch() } else { 0 },
            observed,
            until,
        };
        self.rounds += 1;
        self.state = State::Asking(Round::new(now, node, header, delay, progress));
        Action::Send { header, wake_at: terms.after(now, delay) }
    }

    fn continue_round(&mut self, context: Context<'_>, mut round: Round, event: Event) -> Action {
        let terms = &self.terms;
        let node = round.node;
        let next = match event {
            Event::Answered(role, response) => round.handle_answer(context, terms, role, response),
            Event::Lost { role, sent } => round.handle_lost(context, terms, role, sent),
            Event::Timeout { sent, progress } => {
                let alternative = || self.alternative(context.nodes, node);
                round.handle_timeout(context, terms, sent, progress, alternative)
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

    /// Remembers the attempts of a round that may still take effect.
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
            Outcome::Answer(_, Response::Error(error)) => self.take_error(context, node, error),
            Outcome::Answer(role, answer) => {
                match &answer {
                    Response::Topology(topology) => {
                        context.session.note_time(now, round.asked_at, topology.time_ms);
                    }
                    // A repetition may be answered with an old stamp.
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
                self.refresh = true;
                self.try_again(context, node)
            }
            Outcome::TimeUp { .. } => {
                // The attempt may have had next to no time, and a node's error says more.
                let before = self.cause.last.as_ref().map(|error| format!("{error}; then "));
                self.abort(format!(
                    "{}node {node} did not answer in time",
                    before.unwrap_or_default()
                ))
            }
        }
    }

    /// Returns an answer once no open attempt can replace its event.
    fn settle(&mut self, context: Context<'_>, role: Role, answer: Response) -> Action {
        if !self.terms.may_be_replaced(&answer, self.until) {
            return self.succeed(context, role, answer);
        }
        let Context { now, session, .. } = context;
        let open = session.time_until_past(now, self.until);
        // The longer ago a node told the time, the later it is certain that the limit has passed.
        let likely = session.time_until(now, self.until) + DOUBT_MAX;
        self.refresh |= likely < open;
        self.state = State::Settling(role, answer);
        Action::Pause(self.terms.after(now, open.min(likely)))
    }

    fn settle_on(&mut self, context: Context<'_>, role: Role, answer: Response) -> Action {
        if context.session.time_until_past(context.now, self.until).is_zero() {
            self.succeed(context, role, answer)
        } else if self.terms.remaining(context.now).is_zero() {
            self.count_unknown();
            self.give_up()
        } else {
            self.settle(context, role, answer)
        }
    }

    fn succeed(&self, context: Context<'_>, role: Role, answer: Response) -> Action {
        // What comes next is newer than all attempts. Those of a conditional write that has happened
        // can make no event, and their limits may be too far ahead for nodes to accept.
        if self.terms.is_plain_write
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
        // Otherwise an earlier attempt may still have taken effect.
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
        // The cluster time may not be what it seemed.
        self.refresh =
            matches!(code, ErrorCode::WrongEpoch | ErrorCode::ClockSkew) || 1 < self.refused;
        self.try_again(context, node)
    }

    fn not_sent(&mut self, context: Context<'_>, node: NodeId, problem: String) -> Action {
        // A node's error says more than a failed connection to another.
        if self.cause.last.is_none() {
            self.cause.problem = problem;
        }
        self.refresh = true;
        self.try_again(context, node)
    }

    /// Pauses before the next round, if there is time for one.
    fn try_again(&mut self, context: Context<'_>, failed: NodeId) -> Action {
        let Context { now, session, nodes } = context;
        self.tried.push(failed);
        if nodes.is_closed() {
            return if 0 < self.unknown {
                self.give_up()
            } else {
                Action::Done(Err(Failure::Closed))
            };
        }
        // Nodes refuse what is too far ahead of their time.
        let ahead = session.time_until(now, self.until).saturating_sub(AHEAD_MAX);
        let pause = jittered(self.pause, self.terms.options.id, self.rounds).max(ahead);
        // Allow for twice the slowest answer so far. An ordered write may be refused only after it has
        // waited for a cut, and its first retry needs no more than another such wait.
        let times = if self.rounds == 1 && !self.terms.is_plain_write { 1 } else { 2 };
        let would_be_unknown = self.terms.options.is_write && self.unknown == 0;
        let needed = if would_be_unknown { times * self.slowest } else { Duration::ZERO };
        if self.terms.remaining(now) <= pause + needed {
            return self.give_up();
        }
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        self.state = State::Paused;
        Action::Pause(now + pause)
    }

    fn count_unknown(&mut self) {
        if self.terms.options.is_write {
            self.unknown = self.unknown.saturating_add(1);
        }
    }

    fn abort(&mut self, problem: String) -> Action {
        self.cause.problem = problem;
        self.give_up()
    }

    fn give_up(&mut self) -> Action {
        let cause = std::mem::take(&mut self.cause);
        let is_unknown = 0 < self.unknown && !mutation::is(Mutation::DenyUnanswered);
        Action::Done(Err(if is_unknown {
            Failure::Unknown(cause)
        } else {
            Failure::NothingHappened(cause)
        }))
    }
}

/// A random time from half of `pause` to all of it, so that callers that failed together do not
/// return together.
fn jittered(pause: Duration, id: RequestId, rounds: u32) -> Duration {
    let mixed = (id.client ^ id.sequence.rotate_left(32) ^ u64::from(rounds))
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let part = u32::try_from(mixed >> 54).expect("10 bits");
    pause / 2 + pause * part / 2048
}

#[cfg(test)]
mod tests;
