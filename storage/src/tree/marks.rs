//! Marks: notes about a key, stored after its oldest version.
//!
//! Invariants:
//!
//! - A mark has a stamp that no event has, from the very first millisecond. So its internal key is
//!   unique and sorts after all versions of its key.
//! - Marks are not part of a replica's data: reads, digests and comparisons ignore them.
//! - A key has at most one horizon per run: merges keep the newest.
//! - If a request made several events of a key, all but the greatest are marked as replaced and do
//!   not count.
//!
//! See `FORMAT.md`, "Marks".

use starling_clock::{HybridTime, NodeId, Stamp};

use super::internal_key;
use super::stored::StoredRef;
use starling_event::{Action, EventRef, RequestId};

/// The logical counter in the stamp of a horizon.
const HORIZON: u16 = 1;
/// The least logical counter in the stamp of a "replaced" mark: this plus the event's node modulo
/// `NODES`.
const REPLACED: u16 = 2;
const NODES: u64 = (u16::MAX - REPLACED) as u64 + 1;

/// The greatest possible stamp of a horizon.
pub(crate) const HORIZON_GREATEST: Stamp =
    Stamp { time: HybridTime::new(0, HORIZON), node: NodeId(u64::MAX) };
/// Above every mark.
pub(crate) const GREATEST: Stamp =
    Stamp { time: HybridTime::new(0, u16::MAX), node: NodeId(u64::MAX) };
/// After every mark and before every event.
pub(crate) const FIRST_EVENT: Stamp = Stamp { time: HybridTime::new(1, 0), node: NodeId(0) };

/// Whether this is the stamp of a mark.
#[inline]
pub(crate) fn is_mark(stamp: Stamp) -> bool {
    HybridTime::ZERO < stamp.time && stamp.time < FIRST_EVENT.time
}

/// [`is_mark`] of the stamp in an internal key.
pub(crate) fn is_mark_key(internal: &[u8]) -> bool {
    internal_key::stamp_of(internal).is_some_and(is_mark)
}

/// Internal key and value of a horizon: retention dropped versions of the key with this prefix, the
/// newest of them stamped `gone`.
pub(crate) fn horizon(prefix: &[u8], gone: Stamp) -> (Vec<u8>, StoredRef<'static>) {
    let time = gone.time.packed();
    let stamp = Stamp { time: HORIZON_GREATEST.time, node: NodeId(time) };
    let request = RequestId { client: gone.node.0, sequence: time };
    let stored = StoredRef::new(Action::Delete.into(), request, &[]);
    (internal_key::seek_version(prefix, stamp), stored)
}

/// The newest dropped version according to a horizon; `None` for other marks.
pub(crate) fn gone(stamp: Stamp, stored: StoredRef<'_>) -> Option<Stamp> {
    if stamp.time != HORIZON_GREATEST.time {
        return None;
    }
    named(stored)
}

/// The stamp of the mark which says that the event of the same key stamped `event` was replaced by
/// a later one of its request.
pub(crate) fn replaced(event: Stamp) -> Stamp {
    let node = u16::try_from(event.node.0 % NODES).expect("the rest of 16 bits");
    let time = HybridTime::new(0, REPLACED + node);
    Stamp { time, node: NodeId(event.time.packed()) }
}

/// That mark for `event`, in the form of an event.
pub(crate) fn replaced_mark<'a>(event: &EventRef<'a>, stamp: Stamp) -> EventRef<'a> {
    let request = RequestId { client: stamp.node.0, sequence: stamp.time.packed() };
    let EventRef { partition, keyspace, key, .. } = *event;
    EventRef {
        partition,
        keyspace,
        key,
        stamp: replaced(stamp),
        request,
        repeated: false,
        action: Action::Delete,
        attributes: &[],
        payload: &[],
    }
}

/// The stamp of the event that a mark refers to.
pub(crate) fn named(stored: StoredRef<'_>) -> Option<Stamp> {
    let time = HybridTime::from_packed(stored.request.sequence)?;
    Some(Stamp { time, node: NodeId(stored.request.client) })
}
