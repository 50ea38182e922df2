//! [`Metrics`]: what the node counts outside its core, above all how many requests of each kind ended
//! how, and how long they took.
//!
//! Invariants:
//!
//! - Labels come from fixed lists, never from a client, which bounds the number of series.

use std::collections::BTreeMap;

use starling_core::producers::Rejected;
use starling_core::{Keyspaces, RingProgress};
use starling_wire::{
    ErrorCode, Level, QueueResponse, Request, RequestedLevel, Response, StepRefusal, UsersStatus,
};

/// Upper bounds of the histogram's buckets, in microseconds.
pub(crate) const BUCKETS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// Names of levels given as a number, up to the most replicas that a keyspace can have.
const COUNTS: [&str; 17] =
    ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15", "16"];

/// The counters that the core does not have.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) requests: RequestMetrics,
    /// Client connections by [`Protocol`](super::Protocol).
    pub(crate) client_connections: [usize; 2],
    /// Connected peers.
    pub(crate) peers: usize,
    /// Sent to them, without gossip.
    pub(crate) peer_messages: u64,
    pub(crate) ring: RingProgress,
    pub(crate) users: UsersStatus,
}

/// The labels of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Asked {
    pub(crate) kind: &'static str,
    /// The request's level or its keyspace's default; empty for requests without one.
    pub(crate) level: &'static str,
}

impl Asked {
    pub(crate) const HEALTH: Self = Self { kind: "health", level: "" };
    /// A request for jobs. It waits by design, so its duration is not measured.
    const RECEIVE: Self = Self { kind: "receive", level: "" };

    pub(crate) fn of(request: &Request, keyspaces: &Keyspaces) -> Self {
        let description = request.describe();
        let settings = |keyspace| keyspaces.get(keyspace).map(|keyspace| &keyspace.settings);
        let level = match description.level {
            RequestedLevel::None => None,
            RequestedLevel::Given(level) => Some(level),
            RequestedLevel::ReadDefault(keyspace) => settings(keyspace).map(|it| it.read_level),
            RequestedLevel::WriteDefault(keyspace) => settings(keyspace).map(|it| it.write_level),
        };
        Self { kind: description.name, level: level.map_or("", level_name) }
    }
}

fn level_name(level: Level) -> &'static str {
    match level {
        Level::One => "one",
        Level::Two => "two",
        Level::Quorum => "quorum",
        Level::All => "all",
        Level::Any => "any",
        Level::Count(count) => COUNTS.get(usize::from(count)).copied().unwrap_or("invalid"),
    }
}

/// `ok`, or the error's code.
pub(super) fn outcome(response: &Response) -> &'static str {
    match response {
        Response::Error(error) => error_name(error.code),
        Response::NotKept { .. }
        | Response::Index(starling_wire::IndexResponse::NotKept { .. }) => "not_kept",
        Response::Conflict { .. }
        | Response::TransactionRefused { reason: StepRefusal::Conflict { .. }, .. }
        | Response::TransactionRefusedFor { reason: StepRefusal::Conflict { .. }, .. } => {
            "conflict"
        }
        Response::Rejected(_)
        | Response::TransactionRefused { .. }
        | Response::TransactionRefusedFor { .. } => "rejected",
        Response::Index(starling_wire::IndexResponse::Behind { .. }) => "behind",
        Response::Queue(QueueResponse::Missing) => "queue_unknown",
        _ => "ok",
    }
}

fn error_name(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::KeyEmpty => "key_empty",
        ErrorCode::KeyTooLarge => "key_too_large",
        ErrorCode::PayloadTooLarge => "payload_too_large",
        ErrorCode::KeyspaceUnknown => "keyspace_unknown",
        ErrorCode::KeyspaceExists => "keyspace_exists",
        ErrorCode::KeyspaceNameInvalid => "keyspace_name_invalid",
        ErrorCode::KeyspaceSettingsInvalid => "keyspace_settings_invalid",
        ErrorCode::LevelTooLarge => "level_too_large",
        ErrorCode::LevelNotForReads => "level_not_for_reads",
        ErrorCode::Malformed => "malformed",
        ErrorCode::OutOfBounds => "out_of_bounds",
        ErrorCode::ClockSkew => "clock_skew",
        ErrorCode::WrongEpoch => "wrong_epoch",
        ErrorCode::NotReady => "not_ready",
        ErrorCode::Overloaded => "overloaded",
        ErrorCode::Unavailable => "unavailable",
        ErrorCode::Timeout => "timeout",
        ErrorCode::ReadTimeout => "read_timeout",
        ErrorCode::Failed => "failed",
        ErrorCode::DiskFull => "disk_full",
        ErrorCode::StoragePoisoned => "storage_poisoned",
        ErrorCode::Damaged => "damaged",
        ErrorCode::Gap => "gap",
        ErrorCode::SubscriptionsMax => "subscriptions_max",
        ErrorCode::KeyspaceDropped => "keyspace_dropped",
        ErrorCode::Incomplete => "incomplete",
        ErrorCode::NotHome => "not_home",
        ErrorCode::ConditionalOnly => "conditional_only",
        ErrorCode::Forbidden => "forbidden",
    }
}

/// Durations of requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Histogram {
    /// By bucket. The last one counts durations above all of [`BUCKETS_US`].
    pub(crate) counts: [u64; BUCKETS_US.len() + 1],
    pub(crate) sum_us: u64,
}

impl Histogram {
    fn observe(&mut self, took_us: u64, count: u64) {
        self.counts[BUCKETS_US.partition_point(|&end| end < took_us)] += count;
        self.sum_us += took_us * count;
    }
}

/// Counted since the start.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestMetrics {
    /// By labels and outcome.
    pub(crate) counts: BTreeMap<(Asked, &'static str), u64>,
    /// By kind.
    pub(crate) durations: BTreeMap<&'static str, Histogram>,
}

impl RequestMetrics {
    pub(crate) fn answered(&mut self, asked: Asked, response: &Response, took_us: u64) {
        self.count(asked, outcome(response), took_us, 1);
    }

    pub(crate) fn produced(
        &mut self,
        (puts, deletes): (u64, u64),
        rejected: Option<&Rejected>,
        took_us: u64,
    ) {
        let outcome = match rejected {
            None => "ok",
            // They come again as plain writes.
            Some(Rejected::OldFormat | Rejected::Partly) => return,
            Some(Rejected::Refused(refusal)) => outcome(&Response::Error(refusal.clone().into())),
            Some(Rejected::OutOfOrder | Rejected::Early | Rejected::Fenced) => "conflict",
        };
        for (kind, count) in [("put", puts), ("delete", deletes)].into_iter().filter(|it| it.1 > 0)
        {
            self.count(Asked { kind, level: level_name(Level::Quorum) }, outcome, took_us, count);
        }
    }

    pub(crate) fn count(&mut self, asked: Asked, outcome: &'static str, took_us: u64, count: u64) {
        *self.counts.entry((asked, outcome)).or_default() += count;
        if asked != Asked::RECEIVE {
            self.durations.entry(asked.kind).or_default().observe(took_us, count);
        }
    }

    /// Counts a request that was malformed, too large or forbidden, and did not reach the core.
    pub(crate) fn refused(&mut self, code: ErrorCode) {
        let asked = Asked { kind: "unknown", level: "" };
        *self.counts.entry((asked, error_name(code))).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::codec::Text;

    use super::*;

    #[test]
    fn a_request_without_a_level_has_that_of_its_keyspace() {
        let get = |keyspace: &str, level| {
            let (keyspace, key) = (Text::from(keyspace), b"key".to_vec().into());
            let get = Request::Get { keyspace, key, at: None, level };
            Asked::of(&get, &Keyspaces::new(3))
        };
        assert_eq!(get("default", None), Asked { kind: "get", level: "quorum" });
        assert_eq!(get("default", Some(Level::All)).level, "all");
        assert_eq!(get("unknown", None), Asked { kind: "get", level: "" });
        assert_eq!(get("unknown", Some(Level::Two)).level, "two");
        assert_eq!(get("unknown", Some(Level::Count(16))).level, "16");
        assert_eq!(get("unknown", Some(Level::Count(17))).level, "invalid");
    }

    #[test]
    fn a_wait_for_jobs_is_counted_but_is_no_latency() {
        let mut metrics = RequestMetrics::default();
        let request = starling_wire::QueueRequest::Receive { max: 1, wait_ms: 20_000 };
        let receive = Request::Queue { keyspace: "shop".into(), queue: "mail".into(), request };
        let asked = Asked::of(&receive, &Keyspaces::new(3));
        metrics.answered(asked, &Response::Queue(QueueResponse::Missing), 20_000_000);
        assert_eq!(metrics.counts[&(asked, "queue_unknown")], 1);
        assert!(metrics.durations.is_empty());
    }

    #[test]
    fn a_bucket_ends_with_its_bound() {
        let mut histogram = Histogram::default();
        for took_us in [0, 100, 101, 10_000_000, 10_000_001] {
            histogram.observe(took_us, 1);
        }
        assert_eq!(histogram.counts[..2], [2, 1]);
        assert_eq!(histogram.counts[15..], [1, 1]);
        assert_eq!(histogram.sum_us, 20_000_202);
    }
}
