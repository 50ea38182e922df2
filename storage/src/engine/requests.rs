//! Finds the events that a client's requests have made here.

use starling_clock::Stamp;

use super::Storage;
use crate::tree::Addresses;
use crate::{Error, Event, EventId, KeyspaceId, LogId, RequestId};

impl Storage {
    /// The event that counts among those `request` made of a key, if one was applied here and is
    /// still remembered. Costs a few small reads for each segment of the log, however many
    /// versions the key has.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read. [`Error::Gap`]: it was applied, and only its id is left.
    pub fn find_request(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        request: RequestId,
    ) -> Result<Option<Event>, Error> {
        let mut addresses = Addresses::default();
        let id = EventId { keyspace, key, stamp: Stamp::MAX };
        let key_hash = addresses.only(partition, id).key_hash();
        let (key_of, first) =
            ((keyspace, key, key_hash), self.first_change(LogId { keyspace, partition }));
        let attempts = self.changes.attempts(key_of, request, None, first)?;
        let Some(stamp) = attempts.into_iter().max() else { return Ok(None) };
        let event = self.tree.view().get(partition, keyspace, key, stamp)?;
        if let Some(event) = event.filter(|event| event.stamp == stamp) {
            return Ok(Some(event));
        }
        // History retention has dropped it. Carrying out the request again would undo later writes.
        let reader = self.changes.reader();
        let found = self.changes.find(EventId { stamp, ..id })?;
        let (kept, end) = reader.range();
        let Some(change) = found.filter(|it| (first..end).contains(it)) else {
            let mut gone = None;
            self.changes.request_ids.visit(&(request..=request), |it| gone = Some(it.change))?;
            return gone.map_or(Ok(None), |from| Err(Error::Gap { from, first: kept }));
        };
        Ok(reader.read(change, 1, 1)?.pop().map(|change| change.event))
    }

    /// How far a client that numbers its requests one by one has come before `next`, as far as the
    /// change log shows: `next` if the request right before it has made an event. Otherwise one past
    /// an earlier request with an event from `since` on, not necessarily the last; 0 if none is
    /// found.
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
        for distance in (0..u64::BITS).map(|bit| 1 << bit) {
            let sequence = next.sequence.saturating_sub(distance);
            let made = self.changes.made_by(keyspace, RequestId { sequence, ..next })?;
            match made {
                Some(stamp) if distance == 1 || since <= stamp => return Ok(sequence + 1),
                None if 0 < sequence => {}
                _ => break,
            }
        }
        Ok(0)
    }
}
