//! Cuts that are made without reports: the proposer drafts one of what it has, and another replica
//! accepts it if it has no more. See "Offers" in `docs/internals/log-protocol.md`.
//!
//! Invariants:
//!
//! - A draft has every pending event up to its end, and this replica takes no direct write up to
//!   there any more. The same holds for a replica that accepts it.
//! - A draft is no vote, and is stored nowhere.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_clock::mutation::{self, Mutation};
use starling_event::cut::CUT_EVENTS_MAX;

use super::Storage;
use super::logs::{Proposal, Reply, Slot};
use crate::{ConditionalWrite, Cut, Disk, Draft, Error, LogAnswer, LogId};

impl<D: Disk> Storage<D> {
    /// See [`LogRequest::Draft`](crate::LogRequest::Draft).
    pub(super) fn draft(
        &mut self,
        slot: Slot,
        up_to_max: Stamp,
        writes: &[ConditionalWrite],
        compared: bool,
    ) -> Result<Reply, Error> {
        let Slot { log, ballot, .. } = slot;
        let position = self.logs.position(log);
        let is_held = position.ballot == ballot
            && self.logs.promised(log) == ballot
            && self.logs.cut_of(log, ballot).is_none();
        // Each conditional event may bring along the one that it follows.
        let room = CUT_EVENTS_MAX - writes.iter().map(|it| 2 * it.events.len()).sum::<usize>();
        let events = self.logs.pending_up_to(log, up_to_max, room);
        let is_on_time = |events: &Vec<Stamp>| events.first().is_none_or(|it| position.up_to < *it);
        let Some(events) = events.filter(|events| is_held && is_on_time(events)) else {
            return Ok(Reply::At(log));
        };
        let Some(up_to) = events.last().copied().max(writes.last().map(ConditionalWrite::last))
        else {
            return Ok(Reply::Ready(LogAnswer::Drafted(None)));
        };
        let proposal = Proposal { up_to, events: &events, writes, compared };
        let Reply::Ready(LogAnswer::Proposed { cut, outcomes }) =
            self.propose(slot, proposal, &mut Vec::new())?
        else {
            return Ok(Reply::At(log));
        };
        let view = self.tree.view();
        let keys = writes.iter().flat_map(ConditionalWrite::expecting).map(|(_, it)| &it.key);
        let newest = keys
            .map(|key| Ok((key.clone(), view.newest_stamp(log.partition, log.keyspace, key)?)))
            .collect::<Result<_, Error>>()?;
        if !mutation::is(Mutation::DraftLeavesOpen) {
            self.logs.close_log(log, cut.up_to);
        }
        Ok(Reply::Ready(LogAnswer::Drafted(Some(Box::new(Draft { cut, outcomes, newest })))))
    }

    /// Whether a cut has all that is pending here up to its end, and no key has an event here that is
    /// newer than its conditions were judged by.
    pub(super) fn adds_nothing(
        &mut self,
        log: LogId,
        cut: &Cut,
        newest: &[(Bytes, Option<Stamp>)],
    ) -> Result<bool, Error> {
        if mutation::is(Mutation::AnyOffer) {
            return Ok(true);
        }
        let view = self.tree.view();
        for (key, judged_by) in newest {
            if *judged_by < view.newest_stamp(log.partition, log.keyspace, key)? {
                return Ok(false);
            }
        }
        let is_in_cut = |stamp: &Stamp| cut.events.binary_search_by_key(stamp, |it| it.0).is_ok();
        let pending = self.logs.pending_up_to(log, cut.up_to, CUT_EVENTS_MAX);
        Ok(pending.is_some_and(|pending| pending.iter().all(is_in_cut)))
    }
}
