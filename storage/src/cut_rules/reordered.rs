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

/// The search for an earlier append makes at most this many lookups for each key and alias. It
/// needs more only if several of the aliases have made other appends with many of these keys.
const LOOKUPS_EACH_MAX: usize = 4;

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
        let mut lookups = LOOKUPS_EACH_MAX * (firsts.len() + aliases.len());
        // A first attempt is not worth a lookup for each of its keys.
        let aliases = aliases.iter().copied().filter(|_| first.repeated);
        let hashed =
            firsts.iter().map(|&event| (self.replica.key_hash(self.log, &event.key), event));
        let hashed: Vec<(u64, &Event)> = hashed.collect();
        for request in std::iter::once(first.request).chain(aliases) {
            if let Some(outcome) = self.follow(request, hashed.clone(), taken, &mut lookups)? {
                return Ok(Some(outcome));
            }
        }
        Ok(None)
    }

    /// Follows the append with the id `request` through the keys of `left`, which has the first
    /// event of each key with the key's hash. `lookups` is the number that may still be made.
    fn follow(
        &self,
        request: RequestId,
        mut left: Vec<(u64, &Event)>,
        taken: &Taken,
        lookups: &mut usize,
    ) -> Result<Option<ConditionOutcome>, Error> {
        // The place of each key in the earlier append, by its place in this one.
        let mut places = BTreeMap::new();
        let mut first = None;
        let mut place = 0_u16;
        while !left.is_empty() {
            if *lookups == 0 {
                return Ok(Some(ConditionOutcome::Reused));
            }
            *lookups -= 1;
            let Some((at, stamp)) = self.made_among(request.of_part(place), &left, taken)? else {
                return Ok(None);
            };
            if sibling(*first.get_or_insert(stamp), place.into()) != stamp {
                return Ok(None);
            }
            let part = Annotation::of(&left.remove(at).1.attributes).part;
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
        events: &[(u64, &Event)],
        taken: &Taken,
    ) -> Result<Option<(usize, Stamp)>, Error> {
        let in_cut = taken.made.range((request, Bytes::new())..);
        for ((_, key), stamp) in in_cut.take_while(|((of, _), _)| *of == request) {
            let hash = self.replica.key_hash(self.log, key);
            if let Some(at) = events.iter().position(|it| it.0 == hash && it.1.key == *key) {
                return Ok(Some((at, *stamp)));
            }
        }
        self.replica.made_among(request, events)
    }
}
