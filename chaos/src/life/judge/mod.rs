//! Compares what was read with the model. It does no I/O, and knows nothing of the nodes.

mod envelopes;
mod jobs;
mod keys;
mod logs;
mod sinks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::failure::{Outcome, Problem, ensure};
use super::model::{Record, Space};

pub(super) use envelopes::{Envelope, Envelopes, Operation, changelog, entries_of};
pub(super) use jobs::{Fate, Jobs, Letters, dead_letters, finished, hand_out};
pub(super) use keys::{history, values};
pub(super) use logs::{Reader, awaited, learn, log};
pub(super) use sinks::{never_older, sink};

/// Replicas of every keyspace.
pub(super) const REPLICAS: usize = 3;
/// What a node may hold whatever its data: the reserve of 8 MiB, the write-ahead log, and what
/// waits for a merge.
const NODE_BYTES: usize = 16 << 20;

/// An event as a reader got it.
#[derive(Clone, Debug)]
pub(super) struct Event {
    /// The write that it claims to be.
    pub(super) serial: Option<usize>,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    /// It is a delete with the mark of an erasure.
    pub(super) is_erased: bool,
}

/// An event in a log.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) offset: u64,
    /// The event's timestamp, as a number that sorts like it. Only the library's consumer provides it.
    pub(super) stamp: Option<u128>,
    pub(super) is_hidden: bool,
    pub(super) is_again: bool,
    pub(super) event: Event,
}

/// What a consumer has read, by partition.
pub(super) type Logs = BTreeMap<u32, Vec<Entry>>;

/// The disks of all nodes together hold at most half as much again as they must.
pub(super) fn disks(used: &[usize], kept_bytes: usize, change_log_bytes: usize) -> Outcome {
    let needed = REPLICAS * kept_bytes + used.len() * change_log_bytes;
    let allowed = needed * 3 / 2 + used.len() * NODE_BYTES;
    ensure(used.iter().sum::<usize>() <= allowed, || {
        format!("the disks hold {used:?} bytes; a model of {kept_bytes} allows {allowed} in all")
    })
}

/// The write that an event is, byte for byte; `None` for an expiry, and for what an erasure has left.
fn identify<'a>(space: &'a Space, event: &Event) -> Outcome<Option<&'a Record>> {
    let Event { serial, key, value, is_erased } = event;
    if *is_erased {
        let is_covered =
            key.as_ref().is_some_and(|key| space.erasures.iter().any(|it| it.covers(key)));
        return ensure(is_covered && serial.is_none() && value.is_none(), || {
            format!("nobody erased key {key:?}, or it is not empty")
        })
        .map(|()| None);
    }
    if serial.is_none() && value.is_none() && space.kind.ttl_ms().is_some() {
        return Ok(None);
    }
    match serial.and_then(|serial| space.records.get(serial)) {
        Some(record) if record.is_erased => Err(Problem::Broken(format!(
            "write {} of key {key:?} was erased, and is served",
            record.serial
        ))),
        Some(record) if record.key == *key && record.value == *value => Ok(Some(record)),
        _ => {
            Err(Problem::Broken(format!("nobody wrote this event: key {key:?}, serial {serial:?}")))
        }
    }
}
