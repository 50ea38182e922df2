//! Finds the version of its key that an event of a log has replaced.
//!
//! Unlike a history, this search sees erased versions, and looks only at the event's own partition:
//! it is about what a consumer of that log had before the event.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Error, Event, LogId, Order, View};

use crate::local::replica::predecessor;

/// What a key had before one of its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Predecessor {
    /// This version.
    Version(Event),
    /// Nothing: the event is the oldest version, and none was dropped here.
    Nothing,
    /// A version that retention has dropped.
    Dropped,
    /// Retention has dropped the event itself.
    Unknown,
}

/// The predecessors of the `events`, which are given by key and stamp. The search ends early once
/// the found values have `bytes_max` bytes.
pub(super) fn find(
    view: &View,
    log: LogId,
    events: &[(Bytes, Stamp)],
    bytes_max: usize,
) -> Result<Vec<Predecessor>, Error> {
    let mut found = Vec::with_capacity(events.len());
    let mut bytes = 0;
    for (key, stamp) in events {
        let predecessor = find_one(view, log, key, *stamp)?;
        if let Predecessor::Version(version) = &predecessor {
            bytes += version.payload.len();
        }
        found.push(predecessor);
        if bytes_max <= bytes {
            break;
        }
    }
    Ok(found)
}

fn find_one(view: &View, log: LogId, key: &[u8], stamp: Stamp) -> Result<Predecessor, Error> {
    let newest_up_to = |to| {
        let LogId { keyspace, partition } = log;
        let page =
            view.versions(partition, keyspace, key, Stamp::ZERO, to, Order::Descending, 1, 1);
        page.map(|mut page| page.events.pop())
    };
    let dropped = view.newest_dropped(log, key)?;
    let Some(own) = newest_up_to(stamp)?.filter(|it| dropped < Some(it.stamp)) else {
        return Ok(Predecessor::Unknown);
    };
    // If an earlier try of the same write had reached consumers, this event would be hidden.
    let is_own_write = |version: &Event| {
        version.stamp == stamp
            || (own.stamp == stamp && own.request.is_named() && version.request == own.request)
    };
    let mut version = Some(own.clone());
    while let Some(passed) = version.take_if(|it| is_own_write(it)) {
        version = newest_up_to(predecessor(passed.stamp))?;
    }
    Ok(match version {
        Some(version) if dropped < Some(version.stamp) => Predecessor::Version(version),
        _ if dropped.is_some() => Predecessor::Dropped,
        _ => Predecessor::Nothing,
    })
}
