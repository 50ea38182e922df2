//! Detects whether a read has found only part of an append.
//!
//! Hints, repairs and transfers move single events, and a crash may tear a commit, so for a while a
//! replica can have only some events of an append. Each event therefore names the stamps of its
//! siblings, as in RAMP (Bailis et al., "Scalable Atomic Visibility with RAMP Transactions", 2014).
//! A read that misses a sibling waits for it. The sibling is on its way, because no event of an
//! append is stored anywhere before a majority has accepted the cut that holds them all.
//!
//! A read that is bounded by stamps gets nothing outside its bounds, even if they split an append.

use std::ops::RangeInclusive;

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Annotation, Event, sibling};

/// The stamp of the preceding event with the same key in the same append, if there is one.
pub(crate) fn previous(event: &Event) -> Option<Stamp> {
    (Annotation::of(&event.attributes).part.key_before > 0).then(|| sibling(event.stamp, -1))
}

/// The stamp of the following event with the same key in the same append, if there is one.
fn next(event: &Event) -> Option<Stamp> {
    (Annotation::of(&event.attributes).part.key_after > 0).then(|| sibling(event.stamp, 1))
}

/// The stamp of a missing event, if the append of `newest` has a later event of the same key at or
/// before `at`.
pub(crate) fn missing_after(newest: &Event, at: Stamp) -> Option<Stamp> {
    next(newest).filter(|next| *next <= at && !mutation::is(Mutation::NewestOfPart))
}

/// Whether the event belongs to an append that also writes other keys.
pub(crate) fn has_other_keys(event: &Event) -> bool {
    let part = Annotation::of(&event.attributes).part;
    part.key_before < part.before || part.key_after < part.after
}

/// Whether a page of versions contains the version with this stamp.
pub(crate) fn has(page: &[Event], descending: bool, stamp: Stamp) -> bool {
    let order = |it: &Event| if descending { stamp.cmp(&it.stamp) } else { it.stamp.cmp(&stamp) };
    page.binary_search_by(order).is_ok()
}

/// The stamp of an event in `range` that is missing from a page of versions, although the page has
/// another event of the same append.
pub(crate) fn missing_in(
    page: &[Event],
    descending: bool,
    range: &RangeInclusive<Stamp>,
) -> Option<Stamp> {
    let mut named = page.iter().flat_map(|event| previous(event).into_iter().chain(next(event)));
    let missing = named.find(|stamp| range.contains(stamp) && !has(page, descending, *stamp));
    missing.filter(|_| !mutation::is(Mutation::HistoryOfPart))
}

/// The stamp up to which a page of versions must extend so that it does not end inside an append.
/// That is the stamp of its last event if no append is split, and `None` if the page is empty.
pub(crate) fn page_end(page: &[Event], descending: bool) -> Option<Stamp> {
    let end = |event: &Event| {
        let part = Annotation::of(&event.attributes).part;
        let ticks = if descending { -i64::from(part.key_before) } else { part.key_after.into() };
        sibling(event.stamp, ticks)
    };
    if descending { page.iter().map(end).min() } else { page.iter().map(end).max() }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_storage::{Action, Part};

    use super::*;
    use crate::local::replica::testing::{self, stamp};

    fn event(stamp: Stamp) -> Event {
        Event { stamp, ..testing::event(b"key", 1, Action::Put, b"") }
    }

    /// The events at these positions of an append of four events.
    fn parts(places: &[u16]) -> Vec<Event> {
        let part = |&before: &u16| {
            let part =
                Part { before, after: 3 - before, key_before: before, key_after: 3 - before };
            let attributes =
                Annotation { part, ..Annotation::default() }.attach(&Bytes::new()).unwrap();
            Event { attributes, ..event(at(before)) }
        };
        places.iter().map(part).collect()
    }

    fn at(place: u16) -> Stamp {
        sibling(stamp(10), place.into())
    }

    #[test]
    fn any_missing_event_in_the_range_is_noticed() {
        let all = Stamp::ZERO..=Stamp::MAX;
        assert_eq!(missing_in(&parts(&[0, 1, 2, 3]), false, &all), None);
        assert_eq!(missing_in(&parts(&[3, 2, 1, 0]), true, &all), None);
        for (places, missing) in [([1, 2, 3], 0), ([0, 1, 3], 2), ([0, 1, 2], 3)] {
            assert_eq!(missing_in(&parts(&places), false, &all), Some(at(missing)));
        }
        assert_eq!(missing_in(&parts(&[1, 2]), false, &(at(1)..=at(2))), None);
        let [second, last] = &parts(&[1, 3])[..] else { unreachable!() };
        assert_eq!(missing_after(second, Stamp::MAX), Some(at(2)));
        assert_eq!([missing_after(second, at(1)), missing_after(last, Stamp::MAX)], [None; 2]);
    }

    #[test]
    fn a_page_goes_on_to_the_end_of_an_append() {
        assert_eq!(page_end(&parts(&[0, 1]), false), Some(at(3)));
        assert_eq!(page_end(&parts(&[3]), true), Some(at(0)));
        assert_eq!(page_end(&[event(stamp(5))], false), Some(stamp(5)));
        assert_eq!(page_end(&[], true), None);
    }
}
