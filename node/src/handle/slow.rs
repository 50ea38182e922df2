//! Logs the reads and writes that take longer than `log.slow_request_ms`.
//!
//! Invariants:
//!
//! - A request that is quick allocates nothing here.
//! - Requests that wait by design are left out: subscriptions, fetches, those of consumer groups
//!   and queues, and those of operators.
//! - The rate of lines is bounded. They name the keyspace, but no key.

use starling_core::Keyspaces;
use starling_core::producers::Produced;
use starling_event::KeyspaceId;
use starling_wire::{DurationClass, Request, Response};

use super::metrics::{self, Asked};
use crate::access::{Need, Right};
use crate::io::log::is_slow;
use crate::io::repeats::Repeats;

static SLOW: Repeats = Repeats::new();

/// The keyspace that a request reads or writes; `None` for all other requests.
pub(crate) fn keyspace_of(request: &Request, keyspaces: &Keyspaces) -> Option<KeyspaceId> {
    let Need::In(Right::Read | Right::Write, name) = Need::of(request) else { return None };
    match request.describe().duration {
        DurationClass::Keys | DurationClass::Transaction | DurationClass::Page => {
            keyspaces.get(name).map(|keyspace| keyspace.id)
        }
        DurationClass::Long | DurationClass::Control => None,
    }
}

/// Empty if the keyspace was dropped meanwhile.
pub(crate) fn name_of(keyspaces: &Keyspaces, id: KeyspaceId) -> String {
    keyspaces.get_id(id).map_or_default(|it| it.settings.name.0.clone())
}

/// Logs a request if it was slow. Only then `keyspace` is asked for its name.
pub(crate) fn note(
    asked: Asked,
    keyspace: impl FnOnce() -> String,
    response: &Response,
    took_us: u64,
) {
    if is_slow(took_us) {
        log(asked, &keyspace(), metrics::outcome(response), took_us);
    }
}

/// Logs the batch of a Kafka producer if it was slow.
pub(crate) fn note_batch(keyspaces: &Keyspaces, id: KeyspaceId, produced: &Produced, took_us: u64) {
    if is_slow(took_us) {
        let outcome = if produced.rejected.is_none() { "ok" } else { "rejected" };
        log(Asked { kind: "produce", level: "quorum" }, &name_of(keyspaces, id), outcome, took_us);
    }
}

fn log(asked: Asked, keyspace: &str, outcome: &str, took_us: u64) {
    if let Some(times) = SLOW.note(&(asked.kind, keyspace)) {
        let Asked { kind, level } = asked;
        let took_ms = took_us / 1000;
        tracing::warn!(target: "slow", kind, keyspace, level, outcome, took_ms, times, "slow request");
    }
}
