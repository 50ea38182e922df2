//! The times that decide how long one faulty node can hold up a request. G26 of `GUARANTEES.md`
//! promises the bounds, and the assertions at the end check that the times add up to less.
//!
//! `docs/internals/degraded-nodes.md` explains how a node is judged silent or slow.
//! The client library's own times are in `client/core/src/retry/policy.rs`.

/// The longest delay by a node that is killed, frozen or cut off, in milliseconds.
const SILENT_NODE_BOUND_MS: u64 = 1_000;
/// The longest delay by a slow or stalled disk, or by a cut link, in milliseconds.
const SLOW_NODE_BOUND_MS: u64 = 3_000;
/// The further delay by a node that has recently been slow to answer, in milliseconds.
const RECENTLY_SLOW_BOUND_MS: u64 = 1_500;

/// How often a node checks its peers and its disk, in milliseconds.
pub(crate) const TICK_MS: u64 = 100;

/// A peer is pinged once it has been quiet for this many ticks.
pub(crate) const PING_AFTER_TICKS: u32 = 2;
/// A peer is silent if its answer to the first ping takes this many ticks, unless recent answers
/// have taken longer.
pub(crate) const PING_TIMEOUT_TICKS_MIN: u32 = 3;
/// Slow answers make that timeout grow up to this many ticks.
pub(crate) const PING_TIMEOUT_TICKS_MAX: u32 = 18;
/// A link counts as cut after this many answers that were relayed by third nodes, one per tick.
/// A member that has just started or resumed may give one or two before its direct answers arrive.
pub(crate) const RELAYED_ANSWERS_MIN: u32 = 3;

/// The disk is stalled if a request has waited for this many ticks.
pub(crate) const STALL_TICKS: u64 = 10;
/// A request to the disk is late once it has waited for this many ticks, plus some round trips to peers.
pub(crate) const LATE_TICKS: u64 = 2;
/// The disk is slow once the ticks with a late request outnumber the others by this many.
pub(crate) const SLOW_TICKS: u64 = 5;

/// Before it proposes a cut itself, a replica waits at least this many milliseconds for each replica
/// that ranks higher.
pub(crate) const TAKEOVER_MS: u64 = 200;
/// How long the first node to which an ordered write is forwarded may stamp it, in milliseconds. A
/// longer window delays the next try, so the window doubles only after a forwarded try has timed out.
pub(crate) const STAMP_WINDOW_MS: u64 = 500;
/// How long the first home replica may take to decide an ordered write, in milliseconds. The time
/// doubles after each replica that times out.
pub(crate) const PROPOSER_TIMEOUT_MS: u64 = 1_000;
/// The longest that a large put waits before it bypasses a slow replica, in milliseconds.
pub(crate) const BYPASS_MS_MAX: u64 = 700;

const _: () = {
    let silent_after_ms = (PING_AFTER_TICKS + PING_TIMEOUT_TICKS_MIN) as u64 * TICK_MS;
    // An ordered write goes to the next proposer once the first is silent and can no longer stamp it.
    assert!(silent_after_ms + TAKEOVER_MS < SILENT_NODE_BOUND_MS);
    assert!(STAMP_WINDOW_MS + TAKEOVER_MS < SILENT_NODE_BOUND_MS);
    assert!(BYPASS_MS_MAX < SILENT_NODE_BOUND_MS);

    let growth_ms = (PING_TIMEOUT_TICKS_MAX - PING_TIMEOUT_TICKS_MIN) as u64 * TICK_MS;
    assert!(growth_ms <= RECENTLY_SLOW_BOUND_MS);

    // A write that reaches the faulty proposer just before the verdict waits for its timeout too.
    let rerouted_ms = PROPOSER_TIMEOUT_MS + TAKEOVER_MS;
    let cut_after_ms = silent_after_ms + RELAYED_ANSWERS_MIN as u64 * TICK_MS;
    assert!(cut_after_ms + rerouted_ms < SLOW_NODE_BOUND_MS);
    assert!(STALL_TICKS * TICK_MS + rerouted_ms < SLOW_NODE_BOUND_MS);
    assert!((LATE_TICKS + SLOW_TICKS) * TICK_MS + rerouted_ms < SLOW_NODE_BOUND_MS);
};
