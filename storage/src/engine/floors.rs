//! Tombstone floors: up to which stamp all replicas of a partition have the same events, so that
//! merges may drop its tombstones.
//!
//! The nodes agree on a floor in two steps. First each replica *settles* a stamp: whatever it lacks
//! up to there may come only from another replica, no longer from a hint or a late write. Once all
//! replicas have done so and have the same log, each *collects* the tombstones below the stamp.
//!
//! An import adds events with old stamps, so what was agreed before it ended says nothing about its
//! keyspace: see [`Storage::set_floor_starts`].
//!
//! Invariants:
//!
//! - Floors never fall, and what is collected is settled.
//! - A settled stamp is on disk before it is reported. A disk with a new id has none, whatever it
//!   was copied from: it may lack events.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{DiskId, Stamp};
use starling_event::{DecodeError, Provenance, Reader};
use starling_mutation::{self as mutation, Mutation};

use super::Storage;
use crate::{Error, FloorRequest, KeyspaceId, LogAnswer, LogId, Mode, Sync, TombstoneFloor, Write};

/// Names of the values that hold the floors, before the number of the value.
const META_FLOORS: &str = "tombstone-floors/";
/// Name of the value that holds the starts of the floors.
const META_STARTS: &str = "tombstone-floor-starts";
/// Partitions whose floors are in one value.
const PARTITIONS_PER_VALUE: u32 = 1 << 14;

/// If a memtable has this many tombstones, and one of them may go, it is flushed: without writes it
/// would keep them, and the tables would keep what they hide.
const TOMBSTONES_MANY: u64 = 1000;
/// That one must be this far below the floor, in milliseconds, so that such flushes are rare.
const BELOW_FLOOR_MS: u64 = 60_000;

/// The tombstones in the active memtable.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tombstones {
    count: u64,
    oldest: Option<Stamp>,
}

impl Tombstones {
    /// As many as that, of unknown age.
    pub(super) fn at_most(count: u64) -> Self {
        Self { count, oldest: Some(Stamp::ZERO) }
    }

    pub(super) fn add(&mut self, stamp: Stamp) {
        self.count += 1;
        self.oldest = Some(self.oldest.map_or(stamp, |oldest| oldest.min(stamp)));
    }

    fn may_go(&self, floor: Stamp) -> bool {
        let is_old =
            |oldest: Stamp| oldest.time.physical_ms() + BELOW_FLOOR_MS < floor.time.physical_ms();
        TOMBSTONES_MANY <= self.count && self.oldest.is_some_and(is_old)
    }
}

impl Storage {
    /// The tombstone floors, in the order of their partitions.
    pub fn tombstone_floors(&self) -> Vec<TombstoneFloor> {
        let floor = |(&partition, &settled): (&u32, &Stamp)| {
            let collected = self.retentions.tombstone_floor(partition);
            TombstoneFloor { partition, settled, collected }
        };
        self.settled.iter().map(floor).collect()
    }

    /// Sets the keyspaces for which a floor holds only if it is at or above a stamp: the end of
    /// their import, or [`Stamp::MAX`] while that is under way. A restart remembers them.
    ///
    /// # Errors
    /// As [`Self::commit`]. Nothing has changed then.
    pub fn set_floor_starts(
        &mut self,
        starts: BTreeMap<KeyspaceId, Stamp>,
        now_ms: u64,
    ) -> Result<(), Error> {
        if starts == self.retentions.tombstone_floors().starts {
            return Ok(());
        }
        let mut value = Vec::new();
        for (keyspace, start) in &starts {
            value.extend_from_slice(&keyspace.0.to_le_bytes());
            value.extend_from_slice(&start.to_bytes());
        }
        let write = Write::Meta { name: META_STARTS.to_owned(), value: value.into() };
        self.commit(vec![write], Sync::Now, now_ms)?;
        self.retentions.set_floor_starts(starts);
        Ok(())
    }

    /// The stamp up to which an event that is not here is refused.
    pub(super) fn floor_for(&self, log: LogId, mode: Mode, provenance: Provenance) -> Stamp {
        let from_replica = matches!(
            provenance,
            Provenance::Log
                | Provenance::AntiEntropy
                | Provenance::ReadRepair
                | Provenance::Forgotten
        );
        let floors = self.retentions.tombstone_floors();
        let collected = floors.once_learned(log.partition, log.keyspace);
        let is_learning =
            || floors.learning().contains(&log) && !mutation::is(Mutation::FloorRefusesTransfer);
        let settled = || self.settled.get(&log.partition).copied().unwrap_or_default();
        match mode {
            Mode::Copy if is_learning() || mutation::is(Mutation::FloorNotKept) => Stamp::ZERO,
            Mode::Copy if from_replica => collected,
            _ => floors.limit(settled(), log.keyspace).max(collected),
        }
    }

    /// Serves a request about floors; `None` if it is about something else.
    pub(super) fn serve_floors(&mut self, request: &FloorRequest) -> Result<LogAnswer, Error> {
        Ok(match request {
            FloorRequest::Hinted { .. } => {
                let hinted = self.hints.targets().into_iter().filter(|(_, count, _)| *count > 0);
                LogAnswer::Hinted(hinted.map(|(target, ..)| target).collect())
            }
            FloorRequest::Settle { up_to, partitions, compared } => {
                let partitions: BTreeSet<u32> = partitions.iter().copied().collect();
                let (open, logs) = self.logs.settle_up_to(*up_to, &partitions, *compared);
                let settled: Vec<u32> = partitions.difference(&open).copied().collect();
                let floor = |&partition: &u32| TombstoneFloor {
                    partition,
                    settled: *up_to,
                    collected: Stamp::ZERO,
                };
                self.raise_floors(&settled.iter().map(floor).collect::<Vec<_>>())?;
                LogAnswer::Settled { partitions: settled, logs }
            }
            FloorRequest::List => LogAnswer::Floors(self.tombstone_floors()),
            FloorRequest::Raise { floors } => {
                self.raise_floors(floors)?;
                LogAnswer::Accepted
            }
        })
    }

    /// Raises floors, and records them in the write-ahead log.
    fn raise_floors(&mut self, floors: &[TombstoneFloor]) -> Result<(), Error> {
        let is_news = |floor: &&TombstoneFloor| {
            let known = self.settled.get(&floor.partition).copied().unwrap_or_default();
            known < floor.settled.max(floor.collected)
                || self.retentions.tombstone_floor(floor.partition) < floor.collected
        };
        let news: Vec<TombstoneFloor> = floors.iter().filter(is_news).copied().collect();
        if news.is_empty() {
            return Ok(());
        }
        let mut all: BTreeMap<u32, TombstoneFloor> =
            self.tombstone_floors().into_iter().map(|floor| (floor.partition, floor)).collect();
        for TombstoneFloor { partition, settled, collected } in &news {
            let new = TombstoneFloor { partition: *partition, ..TombstoneFloor::default() };
            let known = all.entry(*partition).or_insert(new);
            known.collected = known.collected.max(*collected);
            known.settled = known.settled.max(*settled).max(known.collected);
        }
        let changed: BTreeSet<u32> =
            news.iter().map(|floor| floor.partition / PARTITIONS_PER_VALUE).collect();
        self.record_floors(&all, &changed)?;
        for TombstoneFloor { partition, settled, collected } in all.into_values() {
            self.settled.insert(partition, settled);
            if self.retentions.tombstone_floor(partition) < collected {
                self.retentions.set_tombstone_floor(partition, collected);
                self.drop.is_due |= self.tombstones.may_go(collected);
            }
        }
        self.logs.drop_below(self.retentions.tombstone_floors());
        Ok(())
    }

    /// Writes the named values with these numbers.
    fn record_floors(
        &mut self,
        floors: &BTreeMap<u32, TombstoneFloor>,
        numbers: &BTreeSet<u32>,
    ) -> Result<(), Error> {
        let value = |number: &u32| {
            let first = number * PARTITIONS_PER_VALUE;
            let floors = floors.range(first..=first + (PARTITIONS_PER_VALUE - 1));
            (format!("{META_FLOORS}{number}"), encode(self.disk_id, floors.map(|(_, floor)| floor)))
        };
        let values: Vec<(String, Bytes)> = numbers.iter().map(value).collect();
        loop {
            assert!(self.wal.is_empty());
            for (name, value) in &values {
                self.wal.push_meta(name, value);
            }
            match self.wal.write() {
                Err(Error::Full { .. }) if self.reserve.lend_spare()? => {}
                result => break result?,
            }
        }
        self.wal.abandon();
        self.voted = self.wal.last();
        self.metas.extend(values);
        Ok(())
    }
}

/// The floors in the named values of the disk `own`; `None` if they are another disk's.
pub(crate) fn restore(metas: &BTreeMap<String, Bytes>, own: DiskId) -> Option<Vec<TombstoneFloor>> {
    let values = metas.range(META_FLOORS.to_owned()..);
    let values = values.take_while(|(name, _)| name.starts_with(META_FLOORS));
    let mut floors = Vec::new();
    for (_, value) in values {
        let mut from = Reader(value);
        if DiskId(from.u64().ok()?) != own {
            return None;
        }
        floors.extend(std::iter::from_fn(|| decode(&mut from).ok()));
    }
    Some(floors)
}

/// The starts of the floors in the named values.
pub(crate) fn restore_starts(metas: &BTreeMap<String, Bytes>) -> BTreeMap<KeyspaceId, Stamp> {
    let mut from = Reader(metas.get(META_STARTS).map_or(&[][..], |value| value));
    std::iter::from_fn(|| Some((KeyspaceId(from.u64().ok()?), from.stamp().ok()?))).collect()
}

fn encode<'a>(disk: DiskId, floors: impl Iterator<Item = &'a TombstoneFloor>) -> Bytes {
    let mut value = disk.0.to_le_bytes().to_vec();
    for TombstoneFloor { partition, settled, collected } in floors {
        value.extend_from_slice(&partition.to_le_bytes());
        value.extend_from_slice(&settled.to_bytes());
        value.extend_from_slice(&collected.to_bytes());
    }
    value.into()
}

fn decode(from: &mut Reader<'_>) -> Result<TombstoneFloor, DecodeError> {
    Ok(TombstoneFloor { partition: from.u32()?, settled: from.stamp()?, collected: from.stamp()? })
}
