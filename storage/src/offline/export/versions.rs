//! [`Versions`]: turns the merged events and marks of one key, newest first, into its history,
//! oldest first.
//!
//! Invariants:
//!
//! - Of the events of one request only the latest counts. All versions are compared, so `replaced`
//!   marks add nothing, and they would hide a write whose later event was lost to damage.
//! - Nothing at or below a horizon counts: a replica has dropped it, so the others have holes there.
//! - A removed put counts only below a removed delete. Without that delete it would come back.

use bytes::Bytes;
use starling_clock::Stamp;

use super::Sink;
use super::scratch::Scratch;
use crate::offline::sort::Sorter;
use crate::tree::inspect::{horizon_of, is_mark_key};
use crate::{Action, Error, Event, LogId, packed};

/// Bytes of a request at the start of a key of [`Versions::by_request`].
const REQUEST_SIZE: usize = 16;

/// What the tombstone floors say about an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// Nothing.
    Kept,
    /// One replica still has it, and another one has removed it.
    Removed,
    /// It is only a hint, and the replicas would refuse it.
    Refused,
}

/// See the module documentation.
pub(super) struct Versions<'a> {
    key: Option<(LogId, Bytes)>,
    /// Packed events by stamp. An empty value, which sorts first, strikes out its stamp.
    by_stamp: Sorter<&'a Scratch>,
    /// Request and stamp of each event, as keys.
    by_request: Sorter<&'a Scratch>,
    horizon: Stamp,
    /// The action of the newest event that some replica has removed.
    removed: Option<Action>,
}

impl<'a> Versions<'a> {
    pub(super) fn new(scratch: &'a Scratch) -> Self {
        let (by_stamp, by_request) = (Sorter::new(scratch), Sorter::new(scratch));
        Self { key: None, by_stamp, by_request, horizon: Stamp::ZERO, removed: None }
    }

    /// Whether `event` may be taken next: it has the key of those before, if there are any.
    pub(super) fn is_of_key(&self, event: &Event) -> bool {
        self.key.as_ref().is_none_or(|(log, key)| *log == event.log() && *key == event.key)
    }

    /// Adds the next older event, or a mark, with its internal key.
    pub(super) fn take(&mut self, internal: &[u8], event: &Event, fate: Fate) -> Result<(), Error> {
        self.key.get_or_insert_with(|| (event.log(), event.key.clone()));
        if is_mark_key(internal) {
            self.horizon = self.horizon.max(horizon_of(event).unwrap_or(Stamp::ZERO));
            return Ok(());
        }
        let counts = match fate {
            Fate::Kept => true,
            Fate::Removed => *self.removed.get_or_insert(event.action) == Action::Delete,
            Fate::Refused => false,
        };
        if !counts {
            return Ok(());
        }
        let stamp = event.stamp.to_bytes();
        if event.request.is_named() {
            let [client, sequence] =
                [event.request.client, event.request.sequence].map(u64::to_be_bytes);
            self.by_request.push([&client[..], &sequence, &stamp].concat(), Vec::new())?;
        }
        let mut value = Vec::new();
        packed::put_event(event, &mut value);
        self.by_stamp.push(stamp.to_vec(), value)
    }

    /// Passes the history to `sink`.
    pub(super) fn finish<S: Sink>(mut self, sink: &mut S) -> Result<(), S::Error> {
        let (mut requests, mut before) = (self.by_request.finish()?, Vec::new());
        while let Some((key, _)) = requests.next_record()? {
            if let Some((request, stamp)) = before.split_at_checked(REQUEST_SIZE)
                && key.starts_with(request)
            {
                self.by_stamp.push(stamp.to_vec(), Vec::new())?;
            }
            before = key;
        }
        let (mut versions, mut struck) = (self.by_stamp.finish()?, Vec::new());
        while let Some((stamp, value)) = versions.next_record()? {
            if value.is_empty() {
                struck = stamp;
            } else if stamp != struck {
                let event = packed::event(&value.into()).map_err(|_| Scratch::changed())?;
                if self.horizon < event.stamp {
                    sink.event(event)?;
                }
            }
        }
        Ok(())
    }
}
