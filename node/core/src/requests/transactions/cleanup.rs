//! [`Cleanup`]: finds committed transactions that were never marked as finished, so that their
//! records can expire.
//!
//! A transaction's record, its *status*, cannot expire until it is marked as finished. That mark is
//! missing if the coordinator fails right after it has released all locks. No lock is then left
//! that would lead another node to the status. So one member of the cluster periodically scans all
//! statuses, a page at a time.

use bytes::Bytes;
use starling_wire::{Request, Response};

use super::status::{PREFIX, Status, StatusKey};
use crate::base::types::Instant;
use crate::consumers::state_table;
use crate::keyspaces::GROUPS;
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;

const PAGE_ROWS: u32 = 1_000;
/// The pause between two pages, in milliseconds.
const PAGE_PAUSE_MS: u64 = 50;

#[derive(Debug, Default)]
pub(super) enum Cleanup {
    /// The node has just started.
    #[default]
    New,
    /// The next page is read at this time. It begins after this key, or at the start if there is
    /// none.
    Waiting(Instant, Option<Bytes>),
    Reading,
}

impl Cleanup {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        if let Self::Waiting(at, _) = self { Some(*at) } else { None }
    }

    /// Returns the request for the next page, if that is due and this node is responsible for the
    /// scan.
    pub(super) fn handle_timeout(&mut self, kernel: &Kernel) -> Option<Request> {
        let now = kernel.now.mono;
        match self {
            // Start the first scan early, so that a node that restarts often still gets to run it.
            Self::New => *self = Self::Waiting(now.plus_ms(kernel.limits.status_age_ms / 4), None),
            Self::Waiting(at, after) if *at <= now => {
                let is_on_duty = kernel.serves(kernel.cluster.members());
                if is_on_duty && kernel.is_sound() && kernel.keyspaces.get(GROUPS).is_some() {
                    let request = state_table::range(PREFIX, after.as_deref(), PAGE_ROWS);
                    *self = Self::Reading;
                    return Some(request);
                }
                self.rest(kernel);
            }
            Self::Waiting(..) | Self::Reading => {}
        }
        None
    }

    /// Handles a page of statuses, and returns the keys of those that are committed but not marked
    /// as finished.
    pub(super) fn handle_page(&mut self, kernel: &Kernel, response: Response) -> Vec<StatusKey> {
        self.rest(kernel);
        let Response::Page { rows, cursor } = response else { return Vec::new() };
        if let Some(after) = cursor.and_then(|cursor| cursor.after) {
            *self = Self::Waiting(kernel.now.mono.plus_ms(PAGE_PAUSE_MS), Some(after.0));
        }
        let is_unfinished =
            |value: &[u8]| Status::decode(value).is_some_and(|it| it.unfinished().is_some());
        let unfinished = rows.iter().filter(|row| is_unfinished(&row.version.payload));
        unfinished.filter_map(|row| StatusKey::decode(&row.key)).collect()
    }

    fn rest(&mut self, kernel: &Kernel) {
        *self = Self::Waiting(kernel.now.mono.plus_ms(kernel.limits.status_age_ms), None);
    }
}
