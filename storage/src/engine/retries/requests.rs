//! Finds the events that a client's requests have made here.

use starling_clock::Stamp;

use super::files::Depth;
use super::trace::{Target, Trace, Wanted};
use super::{CHANGES_READ_MAX, Search};
use crate::batch::SEQUENCES;
use crate::engine::Storage;
use crate::{Error, Event, EventId, KeyspaceId, LogId, RequestId};

/// What is left of the event that a request has made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Earlier {
    /// The event, which is redacted if it was erased.
    Kept(Event),
    /// The key's history and the change log have both dropped the event, which had this stamp.
    /// Carrying out the request again would undo later writes.
    Dropped(Stamp),
}

impl Storage {
    /// The event that counts among those `request` made of a key, if one was applied here and is
    /// still remembered. Costs a few small reads for each segment of the log, however many
    /// versions the key has.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub fn find_request(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        request: RequestId,
    ) -> Result<Option<Earlier>, Error> {
        let log = LogId { keyspace, partition };
        let traces = self.traces(log, request, None, Depth::All, CHANGES_READ_MAX)?;
        let Some(stamp) = stamps_of(&traces, log, key).pop() else { return Ok(None) };
        let in_tree = self.tree.view().get(partition, keyspace, key, stamp)?;
        let mut event = in_tree.filter(|event| event.stamp == stamp);
        if event.is_none()
            && let Some(change) = self.changes.find(EventId { keyspace, key, stamp })?
            && (self.first_change(log)..self.change_range().1).contains(&change)
        {
            event = self.changes.reader().get(change)?.map(|change| change.event);
        }
        let event = self.retentions.erasures.redacted(event);
        Ok(Some(event.map_or(Earlier::Dropped(stamp), Earlier::Kept)))
    }

    /// The stamps of the events with the request and the key of `event`, in order. If there are
    /// many, only the latest to arrive and the one with the greatest stamp are certain to be found.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(in crate::engine) fn attempts_of(&self, event: &Event) -> Result<Vec<Stamp>, Error> {
        self.read_attempts(event, CHANGES_READ_MAX)
    }

    /// As [`Self::attempts_of`], but reads every attempt that this replica remembers.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(in crate::engine) fn all_attempts_of(&self, event: &Event) -> Result<Vec<Stamp>, Error> {
        self.read_attempts(event, usize::MAX)
    }

    fn read_attempts(&self, event: &Event, reads_max: usize) -> Result<Vec<Stamp>, Error> {
        let (log, near) = (event.log(), Some(event.stamp));
        let traces = self.traces(log, event.request, near, depth_for(event), reads_max)?;
        Ok(stamps_of(&traces, log, &event.key))
    }

    /// The first of `events` to whose key `request` has written, and the stamp of what it wrote.
    /// Each event comes with the hash of its key.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(in crate::engine) fn find_among(
        &self,
        request: RequestId,
        events: &[(u64, &Event)],
    ) -> Result<Option<(usize, Stamp)>, Error> {
        let Some(&(_, like)) = events.first() else { return Ok(None) };
        let log = like.log();
        let traces =
            self.traces(log, request, Some(like.stamp), depth_for(like), CHANGES_READ_MAX)?;
        if traces.is_empty() {
            return Ok(None);
        }
        Ok(events.iter().enumerate().find_map(|(at, &(hash, _))| {
            let of_key = traces.iter().filter(|trace| trace.target == Target::Key { hash });
            Some((at, of_key.map(|trace| trace.stamp).max()?))
        }))
    }

    /// What `request` has written to the keyspace of `log`, since that log was last dropped.
    fn traces(
        &self,
        log: LogId,
        request: RequestId,
        near: Option<Stamp>,
        depth: Depth,
        reads_max: usize,
    ) -> Result<Vec<Trace>, Error> {
        if !request.is_named() {
            return Ok(Vec::new());
        }
        let first = self.first_change(log);
        // The clocks may have jumped since the first attempt, so the stamp of a retry says nothing
        // about where that attempt is.
        let near = near.filter(|_| depth != Depth::All);
        let search = Search { wanted: Wanted::Request(request), near, first, depth, reads_max };
        let mut traces = self.retries.find(&self.changes, search)?;
        traces.retain(|trace| trace.keyspace == log.keyspace);
        Ok(traces)
    }

    /// How far a client that numbers its requests one by one has come before `next`, as far as this
    /// replica remembers: `next` if the request right before it has made an event. Otherwise one
    /// past an earlier request with an event from `since` on, not necessarily the last; 0 if none
    /// is found. The numbers wrap: the one before 0 is [`SEQUENCES`] - 1.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub fn reached(
        &self,
        keyspace: KeyspaceId,
        next: RequestId,
        since: Stamp,
    ) -> Result<u64, Error> {
        // Requests are indexed by hash, so they are probed at growing distances.
        let distances = (0..SEQUENCES.ilog2()).map(|bit| 1 << bit);
        let before_wrap = distances.clone().filter(|distance| *distance < next.sequence);
        let beyond_wrap = distances.filter(|distance| next.sequence < *distance);
        let probed = before_wrap
            .map(|distance| next.sequence - distance)
            .chain([0])
            .chain(beyond_wrap.map(|distance| SEQUENCES + next.sequence - distance));
        for sequence in probed {
            let wanted = Wanted::Request(RequestId { sequence, ..next });
            let search = Search::new(wanted, None, 0, Depth::All);
            let traces = self.retries.find(&self.changes, search)?;
            let made = traces.iter().filter(|it| it.keyspace == keyspace).map(|it| it.stamp).max();
            match made {
                Some(stamp) if sequence + 1 == next.sequence || since <= stamp => {
                    return Ok(sequence + 1);
                }
                Some(_) => break,
                None => {}
            }
        }
        Ok(0)
    }
}

fn depth_for(event: &Event) -> Depth {
    if event.repeated { Depth::All } else { Depth::Filtered }
}

/// The stamps of those traces that are of this key, in order.
fn stamps_of(traces: &[Trace], log: LogId, key: &[u8]) -> Vec<Stamp> {
    if traces.is_empty() {
        return Vec::new();
    }
    let target = Target::key(log, key);
    let of_key = traces.iter().filter(|trace| trace.target == target);
    let mut stamps: Vec<Stamp> = of_key.map(|trace| trace.stamp).collect();
    stamps.sort_unstable();
    stamps.dedup();
    stamps
}
