//! Adds decided cuts to their logs, with the events of their ordered writes.
//!
//! The events of ordered writes travel in their cut, so a replica that has voted has them in its vote.
//! Readers must not see them before the cut is decided. Then the replica applies them from that vote.
//!
//! Invariants:
//!
//! - The events become visible only after a sync, which also covers the vote. So a vote that decides
//!   its cut needs no sync of its own.
//! - All cuts of one batch of requests share that sync.
//! - If the events do not fit on the disk, the cut stays accepted, and a later request can decide it.

use super::Storage;
use super::logs::{Reply, Slot};
use crate::{Error, Event, FoundBy, LogAnswer, LogRequest, Mode, Provenance, Sync, Write};

impl Storage {
    /// Applies the events of each accepted cut that `requests` decide, and adds the cut to its log.
    /// `replies` has the reply to each request so far. See [`Self::serve_logs`] for the other parameters.
    pub(super) fn finish_decisions(
        &mut self,
        requests: &[LogRequest],
        replies: &mut [Reply],
        now_ms: u64,
        publish_view: &mut dyn FnMut(&Self),
    ) -> Result<(), Error> {
        let mut decisions = Vec::new();
        let mut events = Vec::new();
        for (request, reply) in requests.iter().zip(&*replies) {
            if let Some(Slot { log, ballot, number }) = decided_slot(request, reply)
                && let Some(cut) = self.logs.accepted(log, (number, ballot))
            {
                events.extend_from_slice(&cut.conditional);
                decisions.push(LogRequest::Decide { log, number, ballot });
            }
        }
        if !events.is_empty() {
            // Damage that one log's events run into must not hold up the other logs.
            if !self.apply_from_votes(&events, now_ms)? {
                for of_one_log in events.chunk_by(|one, next| one.log() == next.log()) {
                    self.apply_from_votes(of_one_log, now_ms)?;
                }
            }
            publish_view(self);
        }
        self.record_logs(&decisions)?;
        for (request, reply) in requests.iter().zip(replies) {
            if let LogRequest::AcceptAndDecide { log, number, .. } = *request
                && matches!(reply, Reply::Ready(LogAnswer::Accepted))
                && self.logs.position(log).cuts == number
            {
                *reply = Reply::Ready(LogAnswer::Decided(self.logs.position(log)));
            }
        }
        Ok(())
    }

    /// Commits and syncs events, and returns whether it could. Only a failure of the whole storage is an
    /// error: the replies show which cuts have not entered their logs.
    fn apply_from_votes(&mut self, events: &[Event], now_ms: u64) -> Result<bool, Error> {
        let (provenance, mode) = (Provenance::Log, Mode::Copy);
        let apply = |event: &Event| Write::Apply { event: event.clone(), provenance, mode };
        match self.commit(events.iter().map(apply).collect(), Sync::Now, now_ms) {
            Ok(_) => Ok(true),
            Err(error @ (Error::WriteFailed { .. } | Error::Poisoned)) => Err(error),
            Err(error) => {
                self.damage.note_error(FoundBy::Request, &error);
                Ok(false)
            }
        }
    }
}

/// The cut that is known to be decided, now that `request` has got `reply`.
fn decided_slot(request: &LogRequest, reply: &Reply) -> Option<Slot> {
    match *request {
        LogRequest::Decide { log, number, ballot }
        | LogRequest::Prepare { log, decided: (number, ballot), .. } => {
            Some(Slot { log, ballot, number })
        }
        LogRequest::AcceptAndDecide { log, ballot, number, .. } => {
            let has_voted = matches!(reply, Reply::Ready(LogAnswer::Accepted));
            has_voted.then_some(Slot { log, ballot, number })
        }
        _ => None,
    }
}
