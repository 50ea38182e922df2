//! [`RetryPolicy`]: the settings that apply to every attempt of one request, and the timeouts
//! derived from them.

use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::{EraseRequest, Request, Response};

use super::types::{Context, Nodes, Options, Scope};
use crate::standing::Standing;
use crate::time::Instant;

/// If a node is silent for this many times its usual time of an answer, and at least for so long,
/// another one is asked, too.
const USUAL_TIMES: u32 = 8;
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(40);
/// The same for writes: one that arrives later than this at its node does not happen there.
pub(super) const WRITE_HEDGE_DELAY_MIN: Duration = Duration::from_millis(80);
/// The same for a page that any node can read. Nodes end a page after about half this time.
const PAGE_HEDGE_DELAY: Duration = Duration::from_millis(500);
/// The same for connecting to a node.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// How many times refusals double the hedge delay, and unanswered rounds the silence timeout.
const DOUBLINGS_MAX: u32 = 5;
/// How far ahead of the cluster time the limits of earlier attempts may push the stamp of a retry.
const AHEAD_MAX: Duration = Duration::from_millis(100);
/// How much of a caller's time one attempt of a transaction may use.
const CALLERS_WINDOW_MAX: Duration = Duration::from_secs(8);
/// Slowest rate at which nodes are expected to store a payload, in bytes per second.
const PACE: u32 = 4 << 20;
/// How long a busy node may take to find and delete one key of an erasure.
const ERASED_KEY_TIME: Duration = Duration::from_millis(4);
/// The limit for all keys together, so that the default timeout leaves time for another node.
const ERASED_KEYS_TIME_MAX: Duration = Duration::from_secs(2);

/// How long connecting may take while another node is connected, whose answers take `usual_time`.
pub fn connect_timeout(usual_time: Duration) -> Duration {
    (usual_time * USUAL_TIMES).max(CONNECT_TIMEOUT_MIN)
}

/// The time left, for a header. Rounded up, so that it is not sent as 0 too early.
pub fn timeout_ms(remaining: Duration) -> u32 {
    u32::try_from(remaining.as_micros().div_ceil(1000)).unwrap_or(u32::MAX)
}

/// How long an attempt must wait that follows an open one with the limit `until`. It is stamped
/// after that limit, and nodes refuse stamps that are too far ahead of their time.
pub(super) fn wait_for_limit(context: Context<'_>, until: u64) -> Duration {
    context.session.time_until(context.now, until).saturating_sub(AHEAD_MAX)
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct RetryPolicy {
    pub(super) options: Options,
    /// The time that the request gets for its size: for a slow network, or for the keys of an erasure.
    extra_time: Duration,
    /// It is a put or a delete without a condition.
    pub(super) is_plain_write: bool,
    is_transaction: bool,
    /// It reads a page of a scan, a history or a query.
    is_page: bool,
    /// It reads the ends of the logs of indexes, or stores a page of a restore or an import. A
    /// repetition adds as much work again for the same nodes.
    is_long: bool,
    /// A healthy node answers within a few round trips. A transaction may wait for others.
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
        let is_transaction =
            matches!(request, Request::Transaction { .. } | Request::LabeledTransaction { .. });
        Self {
            options,
            extra_time: Duration::from_secs(1) * size / PACE + erasing_time,
            is_plain_write: matches!(request, Request::Write { condition: None, .. }),
            is_transaction,
            is_quick: options.scope == Scope::Key && !is_transaction,
            is_page: matches!(
                request,
                Request::Scan { .. }
                    | Request::ScanAt { .. }
                    | Request::Range { .. }
                    | Request::History { .. }
            ) || matches!(request, Request::Index { request, .. } if request.is_query()),
            is_long: matches!(request, Request::Backup { .. } | Request::Import { .. })
                || matches!(request, Request::Index { request, .. } if !request.is_change()),
            unanswered: 0,
        }
    }

    pub(super) fn remaining(&self, now: Instant) -> Duration {
        self.options.deadline.saturating_duration_since(now)
    }

    pub(super) fn remaining_ms(&self, now: Instant) -> u32 {
        timeout_ms(self.remaining(now))
    }

    /// `wait` from now, or the deadline if that comes first.
    pub(super) fn after(&self, now: Instant, wait: Duration) -> Instant {
        self.options.deadline.min(now + wait)
    }

    /// How long a node may be silent before it is given up.
    pub(super) fn silence(&self) -> Duration {
        // With a fixed timeout, slow work would fail at every node in turn, and retries would keep
        // overloaded nodes from catching up. Requests that are usually short back off later, so
        // that they still leave a failed node quickly.
        let doublings = match (self.is_quick, self.is_page || self.is_long) {
            (_, true) => self.unanswered,
            (false, false) => self.unanswered.saturating_sub(1),
            (true, false) => self.unanswered.saturating_sub(2),
        };
        let doublings = doublings.min(DOUBLINGS_MAX);
        self.options.silence_timeout.saturating_mul(1 << doublings) + self.extra_time
    }

    /// The same once the hedge has failed. The hedge of an ordered write fails if the silent node is
    /// the proposer, and only a new round can then succeed.
    pub(super) fn silence_after_failed_hedge(&self) -> Duration {
        if self.is_page { self.silence() } else { self.silence() / 2 }
    }

    /// How long a node may be silent before another one is asked as well. `refused` attempts came
    /// before, and the `slowest` round took that long.
    pub(super) fn hedge_delay(
        &self,
        usual_time: Duration,
        refused: u32,
        slowest: Duration,
    ) -> Duration {
        if self.is_page && self.options.scope == Scope::Any {
            return PAGE_HEDGE_DELAY;
        }
        // Other requests are answered when there is something to say.
        if !self.is_quick {
            return self.silence();
        }
        let least = if self.options.is_write { WRITE_HEDGE_DELAY_MIN } else { HEDGE_DELAY_MIN };
        let delay = (usual_time * USUAL_TIMES).max(least) + self.extra_time;
        if refused == 0 {
            return delay;
        }
        // The network may be slower than that, or the cluster time not what it seemed.
        delay.max(slowest) * 2_u32.pow(refused.min(DOUBLINGS_MAX))
    }

    /// How long an attempt of a write may take to get its stamp. `late` counts the earlier
    /// attempts that failed after their limits, and `slowest` is the duration of the longest round.
    pub(super) fn window(&self, hedge_delay: Duration, late: u32, slowest: Duration) -> Duration {
        if self.is_transaction && self.options.caller.is_some_and(|caller| caller.until != 0) {
            // An attempt that reaches its limit gives up its locks. So it gets all the time that the
            // caller allows, and the caller lengthens that time.
            return CALLERS_WINDOW_MAX;
        }
        if !self.is_quick {
            // Erasures, transactions and changes of the ring have steps before the one that the
            // limit is about.
            return hedge_delay * 2_u32.pow(late.min(DOUBLINGS_MAX));
        }
        if self.options.caller.is_none() {
            return hedge_delay;
        }
        // A caller without limits is safe only from attempts that end before it gives up. So a
        // slow moment of earlier requests must not lengthen this one's attempts.
        hedge_delay.min(self.silence().max(2 * slowest))
    }

    /// The limit for an attempt that is ordered after `observed`, and may take `window`; 0 if there
    /// is none.
    pub(super) fn limit(&self, context: Context<'_>, observed: u64, window: Duration) -> u64 {
        let Context { now, session, .. } = context;
        // What the program does after its deadline must not be overtaken by this attempt.
        let own = session.time_after(now, observed, window.min(self.remaining(now)));
        let callers = self.options.caller.map_or(0, |caller| caller.until);
        [own, callers].into_iter().filter(|limit| *limit != 0).min().unwrap_or(0)
    }

    /// Why the caller allows no further attempt after one with the limit `open`, if that is so.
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

    /// Whether an open attempt with the limit `until` may make an event that is newer than the one
    /// in this answer.
    pub(super) fn may_be_replaced(&self, answer: &Response, until: u64) -> bool {
        matches!(answer, Response::Written { stamp, .. } if stamp.0.time.packed() <= until)
            && self.is_plain_write
    }

    /// A node that is more likely to answer than `node`, if possible none of `tried`.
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
            picked.filter(|(_, standing)| *standing == Standing::Good).map(|(node, _)| node)
        };
        pick(tried).or_else(|| pick(&[]))
    }
}
