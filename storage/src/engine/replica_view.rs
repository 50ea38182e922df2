//! Answers the queries of the rules of cuts from the logs, the tree and the change log.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{LOCK_PREFIX, is_lock_key};

use super::Storage;
use super::retries::key_hash;
use crate::cut_rules::{EarlierBatch, LastRecord, LockSearch, ReplicaView};
use crate::tree::Limits;
use crate::{
    Change, Error, Event, Horizon, KeyspaceId, LogId, Logged, Page, PartitionCursor, RequestId,
};

impl ReplicaView for Storage {
    fn logged_up_to(&self, log: LogId) -> Stamp {
        self.logs.position(log).up_to
    }

    fn gap_end(&self, log: LogId) -> Stamp {
        self.logs.gap_end(log)
    }

    fn logged_from(&mut self, log: LogId, stamp: Stamp) -> Result<Option<Logged>, Error> {
        // A log shows only what is on disk.
        self.sync()?;
        let view = self.view();
        let offset = view.logs().seek(log, stamp)?;
        Ok(view.logs().read(log, offset, 1, 1)?.events.pop())
    }

    fn is_importing(&self, keyspace: KeyspaceId) -> bool {
        self.retentions.tombstone_floors().starts.get(&keyspace) == Some(&Stamp::MAX)
    }

    fn are_pending(&mut self, log: LogId, stamps: &[Stamp]) -> Vec<bool> {
        self.logs.find(log, stamps).iter().map(Option::is_some).collect()
    }

    fn pending_up_to(&mut self, log: LogId, up_to: Stamp, limit: usize) -> Option<Vec<Stamp>> {
        self.logs.pending_up_to(log, up_to, limit)
    }

    fn pending_changes(&mut self, log: LogId, stamps: &[Stamp]) -> Result<Vec<u64>, Error> {
        let (kept, (_, end)) = (self.changes.reader().kept(), self.change_range());
        let changes = self.logs.find(log, stamps).into_iter().flatten();
        let changes: Vec<u64> = changes.filter(|change| !kept.is_gone(*change)).collect();
        if changes.iter().any(|change| end <= *change) {
            self.sync()?;
        }
        Ok(changes)
    }

    fn read_changes(&self, changes: &[u64], bytes_max: usize) -> Result<Vec<Change>, Error> {
        self.changes.reader().pick(changes, bytes_max)
    }

    fn may_have_locks(&mut self, log: LogId) -> Result<bool, Error> {
        if let Some(known) = self.has_had_locks.get(&log) {
            return Ok(*known);
        }
        let key = Bytes::from_static(LOCK_PREFIX);
        let after = PartitionCursor { keyspace: log.keyspace, key, stamp: Stamp::MAX };
        let next = self.identities(log.partition, &after, 1)?.events.pop();
        let has_any = next.is_some_and(|it| it.log() == log && is_lock_key(&it.key));
        self.has_had_locks.insert(log, has_any);
        Ok(has_any)
    }

    fn lock_up_to(&mut self, log: LogId, at: Stamp, now_ms: u64) -> Result<LockSearch, Error> {
        self.scheduled_lock(log, at, now_ms)
    }

    fn newest_stamp(&self, log: LogId, key: &[u8]) -> Result<Option<Stamp>, Error> {
        self.tree.view().newest_stamp(log.partition, log.keyspace, key)
    }

    fn newest_head(&self, log: LogId, key: &[u8]) -> Result<Option<Event>, Error> {
        let head = self.tree.view().newest_head(log.partition, log.keyspace, key)?;
        Ok(self.retentions.erasures.redacted(head))
    }

    fn version_at(&self, log: LogId, key: &[u8], at: Stamp) -> Result<Option<Event>, Error> {
        Ok(self.retentions.erasures.redacted(self.tree.view().get(
            log.partition,
            log.keyspace,
            key,
            at,
        )?))
    }

    fn horizon(&self, log: LogId, key: &[u8]) -> Result<Option<Horizon>, Error> {
        self.tree.view().horizon(log.partition, log.keyspace, key)
    }

    fn identities(
        &self,
        partition: u32,
        after: &PartitionCursor,
        limit: usize,
    ) -> Result<Page, Error> {
        let limits = Limits { events: limit, bytes: usize::MAX };
        self.tree.view().partition_identities(partition, Some(after), limits)
    }

    fn older_versions(
        &self,
        partition: u32,
        after: &PartitionCursor,
        limit: usize,
    ) -> Result<Page, Error> {
        let limits = Limits { events: limit, bytes: usize::MAX };
        self.tree.view().key_identities(partition, after, limits)
    }

    fn has_other_attempt(&self, log: LogId, stamp: Stamp) -> bool {
        self.logs.is_again(log, stamp)
    }

    fn attempts(&self, event: &Event) -> Result<Vec<Stamp>, Error> {
        self.attempts_of(event)
    }

    fn all_attempts(&self, event: &Event) -> Result<Vec<Stamp>, Error> {
        self.all_attempts_of(event)
    }

    fn key_hash(&self, log: LogId, key: &[u8]) -> u64 {
        key_hash(log, key)
    }

    fn made_among(
        &self,
        request: RequestId,
        events: &[(u64, &Event)],
    ) -> Result<Option<(usize, Stamp)>, Error> {
        self.find_among(request, events)
    }

    fn last_record(&mut self, batch: &Event) -> Result<Option<LastRecord>, Error> {
        self.last_batch(batch)
    }

    fn same_batch(&mut self, batch: &Event) -> Result<Option<EarlierBatch>, Error> {
        self.earlier_batch(batch)
    }
}
