//! [`Events`]: the events of one append to the keyspace of an index, besides that of the state.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::codec::{Blob, WireAttributes};
use starling_wire::{
    APPEND_BYTES_MAX, APPEND_EVENTS_MAX, Action, Attributes, Expectation, KEY_SIZE_MAX, KeyEvents,
    NewEvent,
};

use crate::error::Error;
use crate::layout::{self, Keys, State};

/// The room for the state, in bytes. As JSON, a byte of its key may take four.
const STATE_BYTES_MAX: usize = 8 * KEY_SIZE_MAX;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Events {
    /// Each key with its payload and attributes, or with `None` for a delete.
    events: Vec<(Bytes, Option<(Bytes, Attributes)>)>,
    /// Their size, as the limit of an append counts it.
    bytes: usize,
}

impl Events {
    /// The events that lead from the `old` to the `new` reverse entry of a key of the source. Entries
    /// that both have stay untouched.
    pub(crate) fn of_change(
        keys: Keys,
        key: &Bytes,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
    ) -> Result<Self, Error> {
        let before = layout::sort_keys_in(old.map_or(&[], |reverse| reverse))?;
        let after = layout::sort_keys_in(new.map_or(&[], |reverse| reverse))?;
        let entry = |sort_key: &[u8]| keys.entry(&layout::position(sort_key, key));
        let mut events = Self::default();
        for sort_key in before.difference(&after) {
            events.push(entry(sort_key), None);
        }
        for sort_key in after.difference(&before) {
            events.push(entry(sort_key), Some((key.clone(), Attributes::default())));
        }
        events
            .push(keys.reverse(key), new.map(|reverse| (reverse.clone(), layout::attributes(key))));
        Ok(events)
    }

    fn push(&mut self, key: Bytes, put: Option<(Bytes, Attributes)>) {
        let size =
            |(payload, attributes): &(Bytes, Attributes)| payload.len() + attributes.encoded_len();
        self.bytes += key.len() + put.as_ref().map_or(0, size);
        self.events.push((key, put));
    }

    pub(crate) fn has_room_for(&self, other: &Self) -> bool {
        self.events.len() + other.events.len() < APPEND_EVENTS_MAX
            && self.bytes + other.bytes + STATE_BYTES_MAX <= APPEND_BYTES_MAX
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.events.extend(other.events);
    }

    /// The whole append: first the new `state`, on condition that the stored one has the stamp
    /// `version`, and then these events.
    pub(crate) fn into_append(
        self,
        keys: Keys,
        state: &State,
        version: Option<Stamp>,
    ) -> Vec<KeyEvents> {
        let expected =
            version.map_or(Expectation::Absent, |stamp| Expectation::Version(stamp.into()));
        let put = Some((layout::encode(state), Attributes::default()));
        let first = key_events(keys.state().into(), expected, put);
        let rest = self.events.into_iter().map(|(key, put)| key_events(key, Expectation::Any, put));
        std::iter::once(first).chain(rest).collect()
    }
}

/// One put of a key, or a delete if `put` is `None`.
fn key_events(key: Bytes, expected: Expectation, put: Option<(Bytes, Attributes)>) -> KeyEvents {
    let action = if put.is_some() { Action::Put } else { Action::Delete };
    let (payload, attributes) = put.unwrap_or_default();
    let attributes = attributes.encode().expect("the only header is a key, which is short enough");
    let event = NewEvent { action, attributes: WireAttributes(attributes), payload: Blob(payload) };
    KeyEvents { key: Blob(key), expected, events: vec![event].into() }
}

#[cfg(test)]
mod tests {
    use starling_storage::json::{ELEMENTS_MAX, IndexedFields};

    use super::*;

    #[test]
    fn the_largest_change_of_a_key_fits_into_an_append() {
        let fields = IndexedFields::parse(&["a", "a", "a", "$.b[*]"]).unwrap();
        let long = |start: usize| format!("-{}{}7", start + 1, "1".repeat(600));
        let reverse = |from: usize| {
            let elements: Vec<_> = (from..from + 2 * ELEMENTS_MAX).map(long).collect();
            let value = format!(r#"{{"a":{},"b":[{}]}}"#, long(0), elements.join(","));
            layout::reverse_of(&fields, value.as_bytes(), true)
        };
        let key = vec![b'k'; KEY_SIZE_MAX].into();
        let change = Events::of_change(Keys(1023), &key, Some(&reverse(100)), Some(&reverse(500)));
        let change = change.unwrap();
        assert_eq!(change.events.len(), 2 * ELEMENTS_MAX + 1);
        assert!(Events::default().has_room_for(&change));
    }
}
