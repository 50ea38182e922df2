//! Finds the version of its key that an event of a log has replaced.
//!
//! Unlike a history, this search sees erased versions and every attempt of a write, and looks only at
//! the event's own partition: it is about what a consumer of that log had before the event. So it passes
//! over a version that reached the log only after the event, or not yet.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{Action, Annotation, Attributes, Marks, Role, tombstone_stamp};
use starling_storage::{Error, Event, LogId, Logged, View};
use starling_wire::codec::WireAttributes;
use starling_wire::{Replaced, Version};

use crate::local::replica::predecessor;
use crate::local::storage::Lineage;

/// Most events and bytes of a log that are searched for a late version.
const SEARCHED_EVENTS_MAX: usize = 1024;
const SEARCHED_BYTES_MAX: usize = 1 << 20;

/// A search for the previous value of a job gives up once it has passed over this many puts that were
/// due later, or this many bytes of them.
const PASSED_DUE_MAX: usize = 64;
const PASSED_DUE_BYTES_MAX: usize = 4 << 20;

/// An event of a log.
#[derive(Clone, Debug)]
pub struct Successor {
    /// Its key.
    pub key: Bytes,
    /// Its stamp among the versions of its key.
    pub stamp: Stamp,
    /// Its offset.
    pub offset: u64,
    /// When its keyspace was created.
    pub created: Stamp,
}

/// What a key had before one of its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Predecessor {
    /// This version, which the log has before the event.
    InLog(Event),
    /// This version, which retention or compaction may have removed from the log.
    Version(Event),
    /// Nothing: the event is the oldest version, and none was dropped here.
    Nothing,
    /// A version that retention has dropped.
    Dropped,
    /// Retention has dropped the event itself.
    Unknown,
}

/// The predecessors of the `events`. The search ends early once
/// the found values have `bytes_max` bytes.
///
/// # Errors
/// A version or the log cannot be read.
pub fn find_predecessors(
    view: &View,
    log: LogId,
    events: &[Successor],
    bytes_max: usize,
) -> Result<Vec<Predecessor>, Error> {
    let mut found = Vec::with_capacity(events.len());
    let mut bytes = 0;
    for event in events {
        let predecessor = find_one(view, log, event)?;
        if let Predecessor::InLog(version) | Predecessor::Version(version) = &predecessor {
            bytes += version.payload.len();
        }
        found.push(predecessor);
        if bytes_max <= bytes {
            break;
        }
    }
    Ok(found)
}

/// The value that an event of a log has replaced, as clients are told.
pub(super) fn replaced_by(
    view: &View,
    lineage: Lineage,
    logged: &Logged,
) -> Result<Replaced, Error> {
    let event = &logged.change.event;
    let stamp = match event.role() {
        Role::Expiry { of } => tombstone_stamp(of),
        _ => event.stamp,
    };
    let (key, offset) = (event.key.clone(), logged.offset);
    let mut successor = Successor { key, stamp, offset, created: lineage.created };
    let mut passed_bytes = 0;
    for _ in 0..=PASSED_DUE_MAX {
        let version = match find_one(view, lineage.log, &successor)? {
            Predecessor::InLog(version) | Predecessor::Version(version) => version,
            Predecessor::Nothing if !lineage.may_lack_versions => return Ok(Replaced::Nothing),
            Predecessor::Nothing | Predecessor::Dropped | Predecessor::Unknown => break,
        };
        if !(lineage.for_jobs && version.is_due_later()) {
            return Ok(value_of(version));
        }
        passed_bytes += version.data_size();
        if PASSED_DUE_BYTES_MAX < passed_bytes {
            break;
        }
        successor.stamp = version.stamp;
    }
    Ok(Replaced::NotKept)
}

fn value_of(version: Event) -> Replaced {
    let Event { stamp, request, action, attributes, payload, .. } = version;
    match action {
        Action::Put => Replaced::Value(Version {
            stamp: stamp.into(),
            request,
            action,
            attributes: WireAttributes(Annotation::for_clients(&attributes)),
            payload: payload.into(),
        }),
        Action::Delete if Attributes::decode(&attributes).is_ok_and(|it| it.is_erased_put()) => {
            Replaced::NotKept
        }
        Action::Delete => Replaced::Nothing,
    }
}

fn find_one(view: &View, log: LogId, event: &Successor) -> Result<Predecessor, Error> {
    let Successor { ref key, stamp, offset, .. } = *event;
    let newest_up_to = |to| view.attempt_at(log, key, to);
    let dropped = view.newest_dropped(log, key)?;
    let Some(own) = newest_up_to(stamp)?.filter(|it| dropped < Some(it.stamp)) else {
        return Ok(Predecessor::Unknown);
    };
    // If an earlier try of the same write had reached consumers, this event would be hidden.
    let is_own_write = |version: &Event| {
        version.stamp == stamp
            || (own.stamp == stamp && own.request.is_named() && version.request == own.request)
    };
    let mut older = Some(own.clone());
    while let Some(version) = older.filter(|version| dropped < Some(version.stamp)) {
        if !is_own_write(&version) {
            match is_logged_before(view, log, event.created, &version, offset)? {
                Some(true) => return Ok(Predecessor::InLog(version)),
                None => return Ok(Predecessor::Version(version)),
                Some(false) => {}
            }
        }
        older = newest_up_to(predecessor(version.stamp))?;
    }
    Ok(if dropped.is_some() { Predecessor::Dropped } else { Predecessor::Nothing })
}

/// Whether consumers get a version before the offset `end`; `None` if the log no longer tells.
fn is_logged_before(
    view: &View,
    log: LogId,
    created: Stamp,
    version: &Event,
    end: u64,
) -> Result<Option<bool>, Error> {
    // The log has an expiry under another stamp than the history does.
    if Annotation::of(&version.attributes).role.is_expiry() {
        return Ok(None);
    }
    let in_order = view.log_at(log, version.stamp)?;
    let from = in_order.saturating_sub(1).max(view.log_offsets(log).start);
    // A restored keyspace has versions that are older than its logs, and older than itself.
    let is_whole = in_order == 0 && created < version.stamp;
    // Most versions are where their stamps belong. Only a late one comes after that place.
    for limit in [2, SEARCHED_EVENTS_MAX] {
        let mut may_be_removed = from == in_order && !is_whole;
        for logged in view.log(log, from, limit, SEARCHED_BYTES_MAX)?.events {
            let event = &logged.change.event;
            if end < logged.offset {
                break;
            }
            if event.is_hole() {
                may_be_removed = true;
            } else if (event.first_stamp()..=event.stamp).contains(&version.stamp) {
                // A hidden repeat has the value that consumers got before it.
                let is_stale = logged.marks.has(Marks::HIDDEN) && logged.marks.has(Marks::LATE);
                return Ok((!is_stale).then_some(true));
            }
            if end < logged.next() {
                return Ok((!may_be_removed).then_some(false));
            }
        }
        if may_be_removed {
            break;
        }
    }
    Ok(None)
}
