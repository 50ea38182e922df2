//! [`Held`]: the answers that wait for a sync on another thread, while the writer goes on.
//!
//! Invariants:
//!
//! - An answer about logs leaves once all promises and votes that it may tell of are on disk.
//! - Later answers wait behind it, except those of clients' plain writes.

use std::collections::VecDeque;

use starling_storage::{LogRequest, Lsn, Mode, Storage};

use crate::base::types::Ticket;
use crate::local::storage::{StorageAnswer, StorageFailure, StorageRequest};

type Answered = (Ticket, StorageAnswer);

#[derive(Default)]
pub(super) struct Held {
    ready: Vec<Answered>,
    /// Each with the record that must be on disk first, if any.
    waiting: VecDeque<(Option<Lsn>, Answered)>,
}

impl Held {
    /// Takes the answer of a request that `storage` has just served.
    pub(super) fn push(
        &mut self,
        storage: &Storage,
        ticket: Ticket,
        answer: StorageAnswer,
        may_pass: bool,
    ) {
        let vote = matches!(answer, StorageAnswer::Logs(_)).then(|| storage.last_vote());
        self.advance(storage);
        if may_pass {
            self.ready.push((ticket, answer));
        } else {
            self.waiting.push_back((vote, (ticket, answer)));
        }
    }

    pub(super) fn release(&mut self, storage: &Storage) -> Vec<Answered> {
        self.advance(storage);
        std::mem::take(&mut self.ready)
    }

    fn advance(&mut self, storage: &Storage) {
        while let Some((vote, (_, answer))) = self.waiting.front_mut() {
            match vote.map(|vote| storage.is_durable(vote)) {
                Some(Ok(false)) => return,
                Some(Err(_)) => *answer = StorageAnswer::Failed(StorageFailure::Poisoned),
                Some(Ok(true)) | None => {}
            }
            self.ready.extend(self.waiting.pop_front().map(|(_, answered)| answered));
        }
    }
}

/// Whether the answer to a request may pass earlier ones.
pub(super) fn may_pass(request: &StorageRequest) -> bool {
    matches!(request, StorageRequest::Apply { mode: Mode::Direct | Mode::Again, .. })
}

/// Whether only its answer depends on the sync that a request may need. Merges go by floors at once, and readers by
/// the pages that a log has taken.
pub(super) fn may_be_synced_later(request: &StorageRequest) -> bool {
    let StorageRequest::Logs { requests, .. } = request else { return true };
    !requests.iter().any(|it| {
        matches!(it, LogRequest::Floor(_) | LogRequest::CatchUp { .. } | LogRequest::Fill { .. })
    })
}
