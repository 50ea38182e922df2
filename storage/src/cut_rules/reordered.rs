//! Recognizes an append that is repeated with its keys in another order, as from a hash map.
//!
//! The request id of an event follows from that of its append and from its place there. So the
//! earlier append is followed from its first event on: each id leads to a key, and the number of
//! that key's events leads to the next id.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::Stamp;

use super::CutBuilder;
use super::conditions::forgets_attempts;
use super::writes::Taken;
use crate::{Annotation, ConditionOutcome, Error, Event, RequestId, Variation, sibling};

impl CutBuilder<'_> {
    /// The outcome of an append of several keys, if its id or one of `aliases` has written these
    /// keys before, in any order.
    pub(super) fn find_reordered(
        &self,
        events: &[Event],
        aliases: &[RequestId],
        taken: &Taken,
    ) -> Result<Option<ConditionOutcome>, Error> {
        let is_first_of_key = |it: &&Event| Annotation::of(&it.attributes).part.key_before == 0;
        let firsts: Vec<&Event> = events.iter().filter(is_first_of_key).collect();
        let [first, _, ..] = firsts[..] else { return Ok(None) };
        if forgets_attempts(first) {
            return Ok(None);
        }
        // A first attempt is not worth a lookup for each of its keys.
        let aliases = aliases.iter().copied().filter(|_| first.repeated);
        for request in std::iter::once(first.request).chain(aliases) {
            if let Some(outcome) = self.follow(request, firsts.clone(), taken)? {
                return Ok(Some(outcome));
            }
        }
        Ok(None)
    }

    /// Follows the append with the id `request` through the keys of `left`, which has the first
    /// event of each key.
    fn follow(
        &self,
        request: RequestId,
        mut left: Vec<&Event>,
        taken: &Taken,
    ) -> Result<Option<ConditionOutcome>, Error> {
        // The place of each key in the earlier append, by its place in this one.
        let mut places = BTreeMap::new();
        let mut first = None;
        let mut place = 0_u16;
        while !left.is_empty() {
            let Some((at, stamp)) = self.made_among(request.of_part(place), &left, taken)? else {
                return Ok(None);
            };
            if sibling(*first.get_or_insert(stamp), place.into()) != stamp {
                return Ok(None);
            }
            let part = Annotation::of(&left.remove(at).attributes).part;
            places.insert(part.before, place);
            place = place.saturating_add(part.key_after).saturating_add(1);
        }
        if places.iter().all(|(own, earlier)| own == earlier) {
            places.clear();
        }
        let variation = Variation { differs: false, places: places.into_values().collect() };
        Ok(first.map(|stamp| ConditionOutcome::Repeated {
            stamp,
            offset: None,
            revision: None,
            variation,
        }))
    }

    /// As [`ReplicaView::made_among`](super::ReplicaView::made_among), in this cut or an earlier
    /// one.
    fn made_among(
        &self,
        request: RequestId,
        events: &[&Event],
        taken: &Taken,
    ) -> Result<Option<(usize, Stamp)>, Error> {
        let in_cut = taken.made.range((request, Bytes::new())..);
        for ((_, key), stamp) in in_cut.take_while(|((of, _), _)| *of == request) {
            if let Some(at) = events.iter().position(|event| event.key == *key) {
                return Ok(Some((at, *stamp)));
            }
        }
        self.replica.made_among(request, events)
    }
}
