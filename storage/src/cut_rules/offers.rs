//! What a draft must contain, and when another replica may accept it without a report. See "Offers"
//! in `docs/internals/log-protocol.md`.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;
use starling_mutation::{self as mutation, Mutation};

use super::CutBuilder;
use crate::{Cut, Error, StampedWrite};

impl CutBuilder<'_> {
    /// The pending events for a draft with these writes; `None` if one is late or they do not fit.
    pub(crate) fn draft_events(
        &mut self,
        up_to_max: Stamp,
        writes: &[StampedWrite],
    ) -> Option<Vec<Stamp>> {
        let before = self.replica.logged_up_to(self.log);
        // Each conditional event may bring along the one that it follows.
        let room = CUT_EVENTS_MAX - writes.iter().map(|it| 2 * it.write.count()).sum::<usize>();
        let events = self.replica.pending_up_to(self.log, up_to_max, room);
        events.filter(|events| events.first().is_none_or(|it| before < *it))
    }

    /// See [`Draft::newest`](crate::Draft::newest).
    pub(crate) fn newest_stamps(
        &self,
        writes: &[StampedWrite],
        compared: bool,
    ) -> Result<Vec<(Bytes, Option<Stamp>)>, Error> {
        let keys = writes.iter().flat_map(|it| it.compared_keys(compared)).map(|(_, key)| key);
        keys.map(|key| Ok((key.clone(), self.replica.newest_stamp(self.log, &key)?))).collect()
    }

    /// Whether a cut has all that is pending here up to its end, and no key has an event here that is
    /// newer than its conditions were evaluated against.
    pub(crate) fn adds_nothing(
        &mut self,
        cut: &Cut,
        newest: &[(Bytes, Option<Stamp>)],
    ) -> Result<bool, Error> {
        if mutation::is(Mutation::AnyOffer) {
            return Ok(true);
        }
        for (key, known) in newest {
            if *known < self.replica.newest_stamp(self.log, key)? {
                return Ok(false);
            }
        }
        let is_in_cut = |stamp: &Stamp| cut.events.binary_search_by_key(stamp, |it| it.0).is_ok();
        let pending = self.replica.pending_up_to(self.log, cut.up_to, CUT_EVENTS_MAX);
        Ok(pending.is_some_and(|pending| pending.iter().all(is_in_cut)))
    }
}
