//! Storage that shares its segments, and values that are large for it.

use starling_clock::{NodeId, Stamp};
use starling_storage::{
    Ballot, Config, Disk, Error, Event, HistoryRetention, LogId, Sharing, SimDisk, Storage, Sync,
};

use super::model::Numbers;
use super::{KEYSPACE, apply, config, event, open_with, work_all};

pub(crate) const SIZE: usize = 2000;
pub(crate) const LOG: LogId = LogId { keyspace: KEYSPACE, partition: 1 };
pub(crate) const BALLOT: Ballot = Ballot { round: 1, node: NodeId(1) };

pub(crate) fn roomy(change_bytes_max: u64) -> Config {
    let (memtable_bytes_max, wal_segment_bytes_max) = (40 << 10, 48 << 10);
    Config { memtable_bytes_max, wal_segment_bytes_max, change_bytes_max, ..config() }
}

pub(crate) fn share(storage: &mut Storage) {
    storage.set_sharing(Sharing { placed_from: 1000, ..Sharing::default() });
    storage.allow_sharing();
}

pub(crate) fn open_sharing(disk: &SimDisk, change_bytes_max: u64) -> Storage {
    let mut storage = open_with(disk, roomy(change_bytes_max)).unwrap();
    share(&mut storage);
    storage
}

/// A put that does not compress. Every other one has attributes.
pub(crate) fn large(key: u64, ms: u64) -> Event {
    let mut numbers = Numbers(ms);
    let payload: Vec<u8> =
        (0..SIZE / 8).flat_map(|_| numbers.below(u64::MAX).to_le_bytes()).collect();
    let attributes = if ms.is_multiple_of(2) { &b"\x00\x01\x00a\x02\x00b"[..] } else { b"" };
    Event { attributes: attributes.into(), ..event(&key.to_be_bytes(), ms, &payload) }
}

pub(crate) fn put_all(storage: &mut Storage, events: &[Event]) {
    for event in events {
        storage.commit(vec![apply(event)], Sync::Later, 1).unwrap();
        work_all(storage, 1);
    }
    storage.rotate().unwrap();
    work_all(storage, 1);
}

pub(crate) fn events(count: u64) -> Vec<Event> {
    (0..count).map(|n| large(n, 1000 + n)).collect()
}

pub(crate) fn get(storage: &Storage, event: &Event) -> Result<Option<Event>, Error> {
    storage.view().get(1, event.keyspace, &event.key, Stamp::MAX)
}

pub(crate) fn changes(storage: &Storage) -> Vec<Event> {
    let changes = storage.view().changes(storage.change_range().0, usize::MAX, usize::MAX);
    changes.unwrap().into_iter().map(|change| change.event).collect()
}

pub(crate) fn files(disk: &SimDisk, dir: &str, suffix: &str) -> Vec<String> {
    let names = disk.list(dir).unwrap().into_iter().filter(|name| name.ends_with(suffix));
    names.map(|name| format!("{dir}/{name}")).collect()
}

/// Bytes on the disk, in percent of the payloads of so many events.
pub(crate) fn percent_of(disk: &SimDisk, events: usize) -> u64 {
    disk.used() * 100 / (events * SIZE) as u64
}

pub(crate) fn keep_newest(storage: &mut Storage) {
    let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(KEYSPACE, newest)].into());
}
