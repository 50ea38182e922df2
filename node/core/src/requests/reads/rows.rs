//! [`Rows`]: merges pages of keys into one, with the newest event of each key.
//!
//! Invariants:
//!
//! - The page ends where the shortest one of them does, and is bounded however many they are.
//! - It ends between two partition keys, unless it has only one: an append may change all keys that
//!   share one, and must not come between two pages of them.

use bytes::Bytes;
use starling_storage::{Action, Event, KEY_SIZE_MAX, Partitioning};
use starling_wire::PAGE_BYTES_MAX;

use crate::base::limits::PEER_READ_EVENTS_MAX;
use crate::peer::KeyRange;

/// What follows a partition key comes before this, unless it is made not to.
const BEYOND: [u8; 8] = [u8::MAX; 8];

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

/// A page that is being merged from the pages of replicas or partitions.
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
    pub(super) fn end_between(&mut self, keys: &KeyRange, partitioning: Partitioning) {
        let Some(shared) = self.bound.as_ref().and_then(|bound| partitioning.shared(bound)) else {
            return;
        };
        if let Some(last) = self.events.iter().rposition(|event| !event.key.starts_with(shared)) {
            // The page covers the keys that its last partition key may yet get, too.
            let key = &self.events[last].key;
            self.bound = Some(match partitioning.shared(key) {
                Some(shared) if keys.descending => key.slice_ref(shared),
                Some(shared) => {
                    let beyond = shared.iter().chain(&BEYOND).take(KEY_SIZE_MAX).copied();
                    key.clone().max(beyond.collect())
                }
                None => key.clone(),
            });
            self.events.truncate(last + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::replica::testing::event;

    /// Found by the simulator: the next page had a key that an append had just added.
    #[test]
    fn a_page_covers_all_keys_that_its_last_partition_key_may_get() {
        let partitioning = Partitioning::new("", 1, 1).with_separator(Some(b'#'));
        for (descending, given, new) in [
            (false, ["a#1", "a#2", "b#1", "b#2"], "a#3"),
            (true, ["b#2", "b#1", "a#2", "a#1"], "b#0"),
        ] {
            let wanted = Wanted {
                keys: KeyRange { descending, ..KeyRange::default() },
                limit: 3,
                deletes: false,
            };
            let (events, mut rows) =
                (given.map(|key| event(key.as_bytes(), 1, Action::Put, b"")), Rows::default());
            rows.add(&wanted, &events, None);
            rows.end_between(&wanted.keys, partitioning);
            let bound = rows.bound.unwrap();
            assert_eq!(rows.events, events[..2]);
            assert!(
                wanted.keys.precedes(new.as_bytes(), &bound)
                    && wanted.keys.precedes(&bound, given[2].as_bytes())
            );
        }
    }
}
