//! [`Rows`]: merges pages of keys into one, with the newest event of each key.
//!
//! Invariants:
//!
//! - The page ends where the shortest one of them does, and is bounded however many they are.
//! - It ends between two partition keys, unless it has only one: an append may change all keys that
//!   share one, and must not come between two pages of them.

use bytes::Bytes;
use starling_storage::{Action, Event, Partitioning};
use starling_wire::PAGE_BYTES_MAX;

use crate::limits::PEER_READ_EVENTS_MAX;
use crate::peer::KeyRange;

/// What a client wants of a range.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    /// The keys.
    pub(crate) keys: KeyRange,
    /// Most rows: at least 1.
    pub(crate) limit: u32,
    /// Whether deleted keys are rows too.
    pub(crate) deletes: bool,
}

impl Wanted {
    pub(super) fn shows(&self, event: &Event) -> bool {
        self.deletes || event.action == Action::Put
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// In the order of the range, with deletes.
    pub(super) events: Vec<Event>,
    /// The last key of the page; `None`: the whole range.
    pub(super) bound: Option<Bytes>,
}

impl Rows {
    /// Adds the events of a page, which are in order, up to the key `covered`.
    pub(super) fn add(&mut self, wanted: &Wanted, events: &[Event], covered: Option<&Bytes>) {
        let keys = &wanted.keys;
        let ends = self.bound.take().into_iter().chain(covered.cloned());
        self.bound = if keys.descending { ends.max() } else { ends.min() };
        let mut own = std::mem::take(&mut self.events).into_iter().peekable();
        let (mut other, mut rows, mut bytes) = (events.iter().peekable(), 0, 0);
        loop {
            let is_own_next =
                |it: &Event| other.peek().is_none_or(|other| !keys.precedes(&other.key, &it.key));
            let next = match own.next_if(is_own_next) {
                Some(own) => other
                    .next_if(|it| it.key == own.key)
                    .filter(|it| own.stamp < it.stamp)
                    .cloned()
                    .or(Some(own)),
                None => other.next().cloned(),
            };
            let is_within =
                |it: &Event| self.bound.as_ref().is_none_or(|bound| !keys.precedes(bound, &it.key));
            let Some(next) = next.filter(is_within) else { return };
            if wanted.limit <= rows
                || PAGE_BYTES_MAX <= bytes
                || PEER_READ_EVENTS_MAX as usize <= self.events.len()
            {
                self.bound = self.events.last().map(|last| last.key.clone());
                return;
            }
            (rows, bytes) = (rows + u32::from(wanted.shows(&next)), bytes + next.data_size());
            self.events.push(next);
        }
    }

    /// Leaves the keys of the last partition key to the next page, if that may have more of them.
    pub(super) fn end_between(&mut self, partitioning: Partitioning) {
        let Some(shared) = self.bound.as_ref().and_then(|bound| partitioning.shared(bound)) else {
            return;
        };
        if let Some(last) = self.events.iter().rposition(|event| !event.key.starts_with(shared)) {
            self.bound = Some(self.events[last].key.clone());
            self.events.truncate(last + 1);
        }
    }
}
