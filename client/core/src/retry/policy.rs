//! [`RetryPolicy`]: the settings that apply to every attempt of one request, and the timeouts
//! derived from them.
//!
//! Terms:
//!
//! - A *round* is one attempt at a node, plus a *hedge* if that node is slow to respond. The hedge
//!   is a parallel attempt at a second node.
//! - An attempt is *open* if it may have taken effect, or may still do so.
//! - A node gives each write a timestamp, its *stamp*. An attempt's *limit* is the latest stamp
//!   that it may get. Nodes refuse the attempt after that, so a delayed attempt cannot overwrite
//!   later writes.
//! - A *caller* is another program on whose behalf the request is made, such as an HTTP client. It
//!   retries by itself, and may set a limit of its own.

use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::{DurationClass, EraseRequest, Request, Response};

use super::types::{Context, Nodes, Options, Scope};
use crate::health::Health;
use crate::time::Instant;

/// Hedge after this multiple of the node's usual latency.
const HEDGE_LATENCY_FACTOR: u32 = 8;
/// The minimum delay before a hedge.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(40);
/// The minimum delay before the hedge of a write. The delay also sets the attempt's limit, so a
/// node refuses an attempt that arrives later than that.
pub(super) const WRITE_HEDGE_DELAY_MIN: Duration = Duration::from_millis(80);
/// The delay before the hedge of a page that any node can read. Nodes end a page after about half
/// this time.
const PAGE_HEDGE_DELAY: Duration = Duration::from_millis(500);
/// The minimum time allowed for connecting to a node.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// The maximum number of times that a delay or a timeout doubles after failed attempts.
const DOUBLINGS_MAX: u32 = 5;
/// How far ahead of the cluster's time a retry may be stamped, when it must be stamped after the
/// limits of earlier attempts.
const AHEAD_MAX: Duration = Duration::from_millis(100);
/// The longest time that one attempt of a transaction may take if a caller has set a limit.
const CALLERS_WINDOW_MAX: Duration = Duration::from_secs(8);
/// Slowest rate at which nodes are expected to store a payload, in bytes per second.
const PACE: u32 = 4 << 20;
/// The extra time allowed for each key of an erasure, which a busy node must find and delete.
const ERASED_KEY_TIME: Duration = Duration::from_millis(4);
/// The maximum extra time for all keys of an erasure, so that the default timeout leaves time to
/// try another node.
const ERASED_KEYS_TIME_MAX: Duration = Duration::from_secs(2);

/// How long to wait for a new connection while another node is already connected. `usual_time` is
/// that other node's usual latency.
pub fn connect_timeout(usual_time: Duration) -> Duration {
    (usual_time * HEDGE_LATENCY_FACTOR).max(CONNECT_TIMEOUT_MIN)
}

/// The remaining time in milliseconds, for a request's header. It is rounded up, so that it is not
/// sent as 0 while time remains.
pub fn timeout_ms(remaining: Duration) -> u32 {
    u32::try_from(remaining.as_micros().div_ceil(1000)).unwrap_or(u32::MAX)
}

/// How long to wait before retrying after an open attempt with the limit `until`. The retry must be
/// stamped after that limit, and nodes refuse stamps that are too far ahead of their clocks.
pub(super) fn wait_for_limit(context: Context<'_>, until: u64) -> Duration {
    context.session.time_until(context.now, until).saturating_sub(AHEAD_MAX)
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct RetryPolicy {
    pub(super) options: Options,
    /// Extra time that a large request gets: for sending and storing its payload, or for erasing
    /// its keys.
    extra_time: Duration,
    /// Whether the request is a put or a delete without a condition.
    pub(super) is_plain_write: bool,
    duration: DurationClass,
    /// Whether a healthy node responds within a few round trips. That holds for requests about one
    /// key, but not for transactions, which may wait for each other.
    pub(super) is_quick: bool,
    /// The number of rounds that have ended without an answer.
    pub(super) unanswered: u32,
}

impl RetryPolicy {
    pub(super) fn new(request: &Request, options: Options) -> Self {
        let size = u32::try_from(request.payload_size()).unwrap_or(u32::MAX);
        let erased_keys = match request {
            Request::Erase {
                request: EraseRequest::Keys(keys) | EraseRequest::CountedKeys(keys),
                ..
            } => u32::try_from(keys.0.len()).unwrap_or(u32::MAX),
            _ => 0,
        };
        let erasing_time = ERASED_KEYS_TIME_MAX.min(ERASED_KEY_TIME * erased_keys);
        let duration = request.describe().duration;
        Self {
            options,
            extra_time: Duration::from_secs(1) * size / PACE + erasing_time,
            is_plain_write: matches!(request, Request::Write { condition: None, .. }),
            duration,
            is_quick: options.scope == Scope::Key && duration != DurationClass::Transaction,
            unanswered: 0,
        }
    }

    pub(super) fn remaining(&self, now: Instant) -> Duration {
        self.options.deadline.saturating_duration_since(now)
    }

    pub(super) fn remaining_ms(&self, now: Instant) -> u32 {
        timeout_ms(self.remaining(now))
    }

    /// The time at which a wait that starts now ends, but no later than the request's deadline.
    pub(super) fn after(&self, now: Instant, wait: Duration) -> Instant {
        self.options.deadline.min(now + wait)
    }

    /// The silence timeout: how long to wait for a node's response before giving up on that node.
    pub(super) fn silence(&self) -> Duration {
        // Double the timeout after unanswered rounds. With a fixed timeout, slow work would fail at
        // every node in turn, and retries would keep overloaded nodes from catching up. Requests
        // that are usually short start doubling later, so that they still leave a failed node
        // quickly.
        let doublings = match (
            self.is_quick,
            matches!(self.duration, DurationClass::Page | DurationClass::Long),
        ) {
            (_, true) => self.unanswered,
            (false, false) => self.unanswered.saturating_sub(1),
            (true, false) => self.unanswered.saturating_sub(2),
        };
        let doublings = doublings.min(DOUBLINGS_MAX);
        self.options.silence_timeout.saturating_mul(1 << doublings) + self.extra_time
    }

    /// The silence timeout once the hedge has failed, which is shorter except for pages.
    ///
    /// The hedge of an ordered write, such as a conditional one, fails if the silent node is the
    /// one that orders the partition's writes. Only a new round can then succeed.
    pub(super) fn silence_after_failed_hedge(&self) -> Duration {
        if self.duration == DurationClass::Page { self.silence() } else { self.silence() / 2 }
    }

    /// How long to wait for a node's response before sending a hedge. `refused` is the number of
    /// earlier attempts that were refused, and `slowest` is the duration of the longest round so
    /// far.
    pub(super) fn hedge_delay(
        &self,
        usual_time: Duration,
        refused: u32,
        slowest: Duration,
    ) -> Duration {
        if self.duration == DurationClass::Page && self.options.scope == Scope::Any {
            return PAGE_HEDGE_DELAY;
        }
        // Such a request may rightly take long, so a slow response is no sign of a failed node.
        if !self.is_quick {
            return self.silence();
        }
        let least = if self.options.is_write { WRITE_HEDGE_DELAY_MIN } else { HEDGE_DELAY_MIN };
        let delay = (usual_time * HEDGE_LATENCY_FACTOR).max(least) + self.extra_time;
        if refused == 0 {
            return delay;
        }
        // Back off after refusals: the network may be slower than assumed, or the client's estimate
        // of the cluster's time may be wrong.
        delay.max(slowest) * 2_u32.pow(refused.min(DOUBLINGS_MAX))
    }

    /// How long an attempt of a write may take to get its stamp, which determines its limit.
    ///
    /// `late` counts the earlier attempts that failed after their limits, and `slowest` is the
    /// duration of the longest round so far.
    pub(super) fn window(&self, hedge_delay: Duration, late: u32, slowest: Duration) -> Duration {
        if self.duration == DurationClass::Transaction
            && self.options.caller.is_some_and(|caller| caller.until != 0)
        {
            // An attempt that reaches its limit loses its locks. So give it as much as possible of
            // the time that the caller allows, and leave it to the caller to allow more.
            return CALLERS_WINDOW_MAX;
        }
        if !self.is_quick {
            // Erasures, transactions and ring changes do other work before the step that the limit
            // applies to. Allow more time after each attempt that was too late.
            return hedge_delay * 2_u32.pow(late.min(DOUBLINGS_MAX));
        }
        if self.options.caller.is_none() {
            return hedge_delay;
        }
        // A caller that sets no limit is safe from late writes only if each attempt ends before the
        // caller gives up. So high latencies of earlier requests must not lengthen the attempts of
        // this request.
        hedge_delay.min(self.silence().max(2 * slowest))
    }

    /// The limit for an attempt that must be stamped after `observed`, and may take `window`.
    /// Returns 0 if the attempt has no limit.
    pub(super) fn limit(&self, context: Context<'_>, observed: u64, window: Duration) -> u64 {
        let Context { now, session, .. } = context;
        // Never set the limit after the request's deadline. Otherwise this attempt could overwrite
        // what the program writes after it has given up.
        let own = session.time_after(now, observed, window.min(self.remaining(now)));
        let callers = self.options.caller.map_or(0, |caller| caller.until);
        [own, callers].into_iter().filter(|limit| *limit != 0).min().unwrap_or(0)
    }

    /// Returns a reason if the caller allows no further attempt: it has disconnected, or its limit
    /// has passed. `open` is the limit of the previous open attempt, which a retry must be stamped
    /// after.
    pub(super) fn caller_forbids(&self, context: Context<'_>, open: u64) -> Option<&'static str> {
        let Context { now, session, nodes } = context;
        let caller = self.options.caller?;
        if nodes.has_caller_left() {
            return Some("the client has left");
        }
        let earliest = open.max(session.time_after(now, 0, Duration::ZERO));
        (caller.until != 0 && caller.until <= earliest)
            .then_some("the time that the client allowed for this attempt has passed")
    }

    /// Whether an open attempt with the limit `until` could still write a duplicate that is newer
    /// than the event which `answer` reports.
    pub(super) fn may_be_replaced(&self, answer: &Response, until: u64) -> bool {
        matches!(answer, Response::Written { stamp, .. } if stamp.0.time.packed() <= until)
            && self.is_plain_write
    }

    /// Picks a healthy node to try instead of `node`, preferring one that is not in `tried`.
    pub(super) fn alternative(
        &self,
        nodes: &dyn Nodes,
        node: NodeId,
        tried: &[NodeId],
    ) -> Option<NodeId> {
        if let Scope::Node(_) = self.options.scope {
            return None;
        }
        let turn = nodes.next_turn();
        let pick = |tried| {
            let picked = nodes.pick(turn, tried, Some(node));
            picked.filter(|(_, health)| *health == Health::Good).map(|(node, _)| node)
        };
        pick(tried).or_else(|| pick(&[]))
    }
}
