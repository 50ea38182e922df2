//! Compares a retry with the write that its request id has made before.
//!
//! Invariant: a difference is reported only if it is certain. Nothing is known of an event that is
//! erased, dropped or unreadable, and conditions are not stored.

use starling_clock::Stamp;
use starling_event::known_to_differ;

use super::CutBuilder;
use crate::{Annotation, Error, Event, OrderedWrite, Part, Role, sibling};

/// Each event, with the part that it would have in the earlier write. For `places`, see
/// [`Variation`](crate::Variation).
fn placed<'a>(events: &'a [Event], places: &[u16]) -> Vec<(&'a Event, Part)> {
    let mut places = places.iter().copied();
    let mut first_of_key = 0;
    let mut placed = Vec::with_capacity(events.len());
    for event in events {
        let own = Annotation::of(&event.attributes).part;
        if own.key_before == 0 {
            first_of_key = places.next().unwrap_or(own.before);
        }
        let before = own.key_before.saturating_add(first_of_key);
        let after = own.before.saturating_add(own.after).saturating_sub(before);
        placed.push((event, Part { before, after, ..own }));
    }
    placed
}

impl CutBuilder<'_> {
    /// Whether the earlier append that begins at stamp `first` is known to have other keys than
    /// `events`, or another number of events. Such a request must not count as a retry: clients
    /// derive all stamps from the first one, and would refer to events that do not exist.
    pub(super) fn has_other_keys(
        &mut self,
        events: &[Event],
        first: Stamp,
        places: &[u16],
        taken: &[Event],
    ) -> Result<bool, Error> {
        let firsts = placed(events, places).into_iter().filter(|(_, part)| part.key_before == 0);
        for (event, part) in firsts {
            let made = self.made_at(&event.key, sibling(first, part.before.into()), taken)?;
            if made.is_some_and(|it| {
                it.key != event.key || Annotation::of(&it.attributes).part != part
            }) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the earlier write that begins at stamp `first` is known to have other contents than
    /// `write`.
    pub(super) fn has_other_contents(
        &mut self,
        write: &OrderedWrite,
        first: Stamp,
        places: &[u16],
        taken: &[Event],
    ) -> bool {
        let hash: fn(&Event) -> Option<u64> = match write {
            OrderedWrite::Conditional(batch, _) if batch.is_batch() => return false,
            OrderedWrite::Conditional(..) | OrderedWrite::Append(..) => Event::content_hash,
            // A put or a delete in an ordered keyspace.
            OrderedWrite::Records(events, _) if events.len() == 1 => Event::content_hash,
            OrderedWrite::Update(..) => |event| Annotation::of(&event.attributes).patch_hash,
            // Kafka's protocol has no way to tell a producer.
            OrderedWrite::Records(..)
            | OrderedWrite::Batches { .. }
            | OrderedWrite::Erasures(..)
            | OrderedWrite::DueValues(..)
            | OrderedWrite::Expiries(..) => return false,
            OrderedWrite::Transaction(_) => unreachable!("its own rule compares a retry"),
        };
        let named = placed(write.events(), places).into_iter();
        named.filter(|(event, _)| event.request.is_named()).any(|(event, part)| {
            let made = self.made_at(&event.key, sibling(first, part.before.into()), taken);
            let made = made.ok().flatten().filter(|it| it.key == event.key);
            known_to_differ(hash(event), made.as_ref().and_then(hash))
        })
    }

    /// The event with this stamp in the cut, in the history of `key`, or in the log.
    pub(super) fn made_at(
        &mut self,
        key: &[u8],
        stamp: Stamp,
        taken: &[Event],
    ) -> Result<Option<Event>, Error> {
        let is_there = |it: &Event| it.stamp == stamp && it.role() == Role::Plain;
        let in_cut = taken.binary_search_by_key(&stamp, |it| it.stamp).ok().map(|at| &taken[at]);
        self.note_reread(in_cut);
        let mut made = in_cut.cloned().filter(is_there);
        if made.is_none() {
            let stored = self.replica.version_at(self.log, key, stamp)?;
            self.note_reread(stored.as_ref());
            made = stored.filter(is_there);
        }
        if made.is_none() {
            let logged = self.replica.logged_from(self.log, stamp)?.map(|it| it.change.event);
            self.note_reread(logged.as_ref());
            made = logged.filter(is_there);
        }
        Ok(made)
    }
}
