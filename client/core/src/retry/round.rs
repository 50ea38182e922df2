//! [`Round`]: one attempt at a node, and a second one at another node (the *hedge*) if the first
//! stays silent.
//!
//! Invariants:
//!
//! - A node is given up only while another one is healthy, and only if nothing moves or the hedge
//!   has ended with an unknown outcome.
//! - A write waits for a silent node for as long as its limit would hold up the next attempt.
//! - The hedge of a write is stamped after the limit of the first attempt.
//! - If the first attempt fails, the round waits for the hedge until a retry could be stamped after
//!   the hedge's limit.
//! - A conflict counts only if no attempt that may be judged later is open.

use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::{ErrorKind, Header, Response};

use super::policy::{RetryPolicy, wait_for_limit};
use super::types::{Action, Context, Progress, Role};
use crate::time::Instant;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) node: NodeId,
    pub(super) header: Header,
    pub(super) asked_at: Instant,
    /// The node has been silent for too long; the driver is yet to hear of it.
    pub(super) is_silent: bool,
    hedge_delay: Duration,
    progress: Progress,
    hedge: Hedge,
    /// How the first attempt has ended. It is held back while the round waits for the hedge.
    held: Option<Outcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hedge {
    Unsent,
    /// Its answer is due.
    Waiting {
        until: u64,
    },
    /// It may take effect, and no answer will tell.
    Unknown {
        until: u64,
    },
    /// Nothing happened there, and nothing will.
    Refused,
}

/// How a round has ended.
#[derive(Debug)]
pub(super) enum Outcome {
    Answer(Role, Response),
    /// The first attempt did not reach its node.
    NotSent,
    /// It may have reached its node.
    NoAnswer,
    /// The deadline has passed.
    TimeUp {
        sent: bool,
    },
}

impl Outcome {
    /// The node's answer, unless that is an error.
    fn non_error_answer(&self) -> Option<&Response> {
        match self {
            Self::Answer(_, response) if !matches!(response, Response::Error(_)) => Some(response),
            _ => None,
        }
    }
}

/// What follows from an event.
#[derive(Debug)]
pub(super) enum Next {
    Continue(Action),
    /// `other` is the limit of the attempt that the outcome is not about, if it may take effect.
    End {
        outcome: Outcome,
        other: Option<u64>,
    },
}

impl Round {
    pub(super) fn new(
        now: Instant,
        node: NodeId,
        header: Header,
        hedge_delay: Duration,
        progress: Progress,
    ) -> Self {
        Self {
            node,
            header,
            asked_at: now,
            is_silent: false,
            hedge_delay,
            progress,
            hedge: Hedge::Unsent,
            held: None,
        }
    }

    /// The limit of the hedge, if that may take effect.
    pub(super) fn open_hedge(&self) -> Option<u64> {
        match self.hedge {
            Hedge::Waiting { until } | Hedge::Unknown { until } => Some(until),
            Hedge::Unsent | Hedge::Refused => None,
        }
    }

    pub(super) fn handle_answer(
        &mut self,
        context: Context<'_>,
        policy: &RetryPolicy,
        role: Role,
        response: Response,
    ) -> Next {
        match (role, response) {
            (Role::First, response) => {
                self.first_ended(context, policy, Outcome::Answer(Role::First, response))
            }
            (Role::Hedge, Response::Error(error)) => {
                self.hedge_failed(context, policy, error.kind() == ErrorKind::Unknown)
            }
            (Role::Hedge, response) => {
                // An error or a lost connection may not mean that nothing happened, so assume that
                // such a first attempt can still take effect.
                let is_first_open =
                    self.held.as_ref().and_then(Outcome::non_error_answer).is_none();
                Next::End {
                    outcome: Outcome::Answer(Role::Hedge, response),
                    other: is_first_open.then_some(self.header.until),
                }
            }
        }
    }

    pub(super) fn handle_lost(
        &mut self,
        context: Context<'_>,
        policy: &RetryPolicy,
        role: Role,
        sent: bool,
    ) -> Next {
        match role {
            Role::First => self.first_ended(context, policy, unanswered(sent)),
            Role::Hedge => self.hedge_failed(context, policy, sent),
        }
    }

    /// `alternative` finds a node that is more likely to answer.
    pub(super) fn handle_timeout(
        &mut self,
        context: Context<'_>,
        policy: &RetryPolicy,
        sent: bool,
        (progress, quiet): (Progress, Duration),
        alternative: impl FnOnce() -> Option<NodeId>,
    ) -> Next {
        if let Some(first) = self.held.take() {
            return self.end_with(first);
        }
        if policy.remaining(context.now).is_zero() {
            return self.end(Outcome::TimeUp { sent });
        }
        let has_moved = std::mem::replace(&mut self.progress, progress) != progress;
        // A hedge with an unknown outcome suggests that the first node is cut off from its peers.
        // Such a node still answers some requests, but never this one, so its progress is ignored.
        let is_doubted = matches!(self.hedge, Hedge::Unknown { .. });
        let is_working = has_moved && !is_doubted;
        if is_working && self.hedge == Hedge::Unsent && !policy.is_quick {
            // The node may have failed just after its last answer. Counting from now would double
            // this long delay.
            let left = self.hedge_delay.saturating_sub(quiet);
            return Next::Continue(Action::Wait(policy.after(context.now, left)));
        }
        let other = if is_working { None } else { alternative() };
        let Some(other) = other else { return self.wait(context, policy) };
        self.is_silent = true;
        if self.hedge != Hedge::Unsent || policy.silence() <= self.hedge_delay {
            let held_up = wait_for_limit(context, self.header.until);
            return if sent && !held_up.is_zero() {
                Next::Continue(Action::Wait(policy.after(context.now, held_up)))
            } else {
                self.end(unanswered(sent))
            };
        }
        if policy.caller_forbids(context, self.header.until).is_some() {
            return self.wait(context, policy);
        }
        self.send_hedge(context, policy, other)
    }

    fn send_hedge(&mut self, context: Context<'_>, policy: &RetryPolicy, node: NodeId) -> Next {
        let now = context.now;
        let mut header = Header { timeout_ms: policy.remaining_ms(now), ..self.header };
        if policy.options.is_write {
            header.attempt = header.attempt.saturating_add(1);
            header.observed = header.observed.max(header.until);
        }
        if header.until != 0 {
            header.until = policy.limit(context, 0, self.hedge_delay);
        }
        self.hedge = Hedge::Waiting { until: header.until };
        Next::Continue(Action::Hedge { node, header, wake_at: policy.after(now, policy.silence()) })
    }

    fn first_ended(&mut self, context: Context<'_>, policy: &RetryPolicy, first: Outcome) -> Next {
        let Hedge::Waiting { until } = self.hedge else { return self.end_with(first) };
        let retry_delay = wait_for_limit(context, until);
        let wait = match first.non_error_answer() {
            // The hedge is judged later, when the condition may hold.
            Some(answer) if answer.is_conflict() => policy.silence(),
            Some(answer) if policy.may_be_replaced(answer, until) => {
                context.session.time_until_past(context.now, until)
            }
            None if !retry_delay.is_zero() => retry_delay,
            _ => return self.end_with(first),
        };
        self.held = Some(first);
        Next::Continue(Action::Wait(policy.after(context.now, wait)))
    }

    fn hedge_failed(
        &mut self,
        context: Context<'_>,
        policy: &RetryPolicy,
        is_unknown: bool,
    ) -> Next {
        self.hedge = match self.open_hedge() {
            Some(until) if is_unknown => Hedge::Unknown { until },
            _ => Hedge::Refused,
        };
        if let Some(first) = self.held.take() {
            return self.end_with(first);
        }
        let due = policy.after(self.asked_at, policy.silence_after_failed_hedge());
        Next::Continue(Action::Wait(due.max(context.now)))
    }

    fn wait(&self, context: Context<'_>, policy: &RetryPolicy) -> Next {
        let wait = match self.hedge {
            Hedge::Unsent => self.hedge_delay,
            Hedge::Waiting { .. } => policy.silence(),
            // A node that is being cut off still answers a few requests at first.
            Hedge::Unknown { .. } | Hedge::Refused => policy.silence_after_failed_hedge() / 2,
        };
        Next::Continue(Action::Wait(policy.after(context.now, wait)))
    }

    /// Ends with the outcome of the first attempt, unless it is a conflict that may not last.
    fn end_with(&self, first: Outcome) -> Next {
        if first.non_error_answer().is_some_and(Response::is_conflict)
            && self.open_hedge().is_some()
        {
            return self.end(Outcome::NoAnswer);
        }
        self.end(first)
    }

    fn end(&self, outcome: Outcome) -> Next {
        Next::End { outcome, other: self.open_hedge() }
    }
}

fn unanswered(sent: bool) -> Outcome {
    if sent { Outcome::NoAnswer } else { Outcome::NotSent }
}
