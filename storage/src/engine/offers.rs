//! Cuts that are made without reports: the proposer drafts one of what it has, and another replica
//! accepts it if it has no more. See "Offers" in `docs/internals/log-protocol.md`.
//!
//! Invariants:
//!
//! - A draft has every pending event up to its end, and this replica takes no direct write up to
//!   there any more. The same holds for a replica that accepts it.
//! - A draft by itself is no vote, and is stored nowhere.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use super::Storage;
use super::logs::{Reply, Slot};
use crate::cut_rules::{CutBuilder, Proposal};
use crate::partition_log::LogRecord;
use crate::{Cut, Draft, Error, LogAnswer, StampedWrite};

impl Storage {
    /// See [`LogRequest::Draft`](crate::LogRequest::Draft). Adds this replica's vote on the draft to
    /// `records`, for the caller to store or to discard.
    pub(super) fn draft(
        &mut self,
        slot: Slot,
        up_to_max: Stamp,
        writes: &[StampedWrite],
        compared: bool,
        records: &mut Vec<LogRecord>,
    ) -> Result<Reply, Error> {
        let Slot { log, ballot, .. } = slot;
        let position = self.logs.position(log);
        let is_held = position.ballot == ballot
            && self.logs.promised(log) == ballot
            && self.logs.cut_of(log, ballot).is_none();
        let events = CutBuilder::new(self, log).draft_events(up_to_max, writes);
        let Some(events) = events.filter(|_| is_held) else {
            return Ok(Reply::At(log));
        };
        let Some(up_to) = events.last().copied().max(writes.last().map(|it| it.write.last()))
        else {
            return Ok(Reply::Ready(LogAnswer::Drafted(None)));
        };
        let proposal = Proposal { up_to, events: &events, writes, compared };
        let Reply::Ready(LogAnswer::Proposed { cut, outcomes }) =
            self.propose(slot, proposal, records)?
        else {
            return Ok(Reply::At(log));
        };
        let newest = CutBuilder::new(self, log).newest_stamps(writes, compared)?;
        if !mutation::is(Mutation::DraftLeavesOpen) {
            self.logs.close_log(log, cut.up_to);
        }
        Ok(Reply::Ready(LogAnswer::Drafted(Some(Box::new(Draft { cut, outcomes, newest })))))
    }

    /// See [`LogRequest::Offer`](crate::LogRequest::Offer).
    pub(super) fn consider_offer(
        &mut self,
        slot: Slot,
        cut: &Cut,
        newest: &[(Bytes, Option<Stamp>)],
        records: &mut Vec<LogRecord>,
    ) -> Result<Reply, Error> {
        let is_complete = CutBuilder::new(self, slot.log).adds_nothing(cut, newest)?;
        Ok(if is_complete { self.accept(slot, cut, records) } else { Reply::At(slot.log) })
    }
}
