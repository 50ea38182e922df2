//! Applied digests, and the notes that keep them across a restart.

use starling_storage::{
    Action, Digest, Disk, Event, HistoryRetention, LogId, SimDisk, Storage, Sync, Work,
};

use crate::support::*;

const NEWEST: HistoryRetention = HistoryRetention { versions_max: Some(1), age_ms_max: None };

fn open_keeping(disk: &SimDisk, history: HistoryRetention) -> Storage {
    let mut storage = open(disk);
    storage.set_keyspaces([(KEYSPACE, history)].into());
    storage
}

/// Ten versions of each of 200 keys. Some keys end with a delete.
fn events() -> Vec<Event> {
    let version = |number: u64| {
        let action = if number >= 1900 { Action::Delete } else { Action::Put };
        Event { action, ..event(&(number % 200).to_be_bytes(), 1000 + number, b"") }
    };
    (0..2000).map(version).collect()
}

fn digest_of<'a>(events: impl IntoIterator<Item = &'a Event>) -> Digest {
    let mut digest = Digest::default();
    events.into_iter().for_each(|event| digest.add(event.id().hash()));
    digest
}

fn applied(storage: &Storage, up_to_ms: u64) -> Digest {
    storage.view().applied_digests(1, stamp(up_to_ms)).unwrap().unwrap()[0].settled
}

/// A disk on which merges have dropped all but the newest version of the keys that are not deleted.
fn merged() -> (SimDisk, Storage) {
    let disk = SimDisk::new(1);
    let mut storage = open_keeping(&disk, NEWEST);
    for event in events() {
        storage.commit(vec![apply(&event)], Sync::Now, 1).unwrap();
    }
    storage.set_tombstone_floor(1, stamp(5000));
    storage.rotate().unwrap();
    storage.request_full_merge();
    work_all(&mut storage, 1);
    assert_eq!(storage.view().digest(1).unwrap().events, 100);
    (disk, storage)
}

fn restart(disk: &SimDisk, mut storage: Storage) -> Storage {
    storage.save_notes();
    drop(storage);
    open_keeping(disk, NEWEST)
}

#[test]
fn an_applied_digest_counts_what_merges_have_dropped_up_to_any_recent_time() {
    let (_, storage) = merged();
    for count in [1, 1234, 2000] {
        assert_eq!(applied(&storage, 999 + count as u64), digest_of(&events()[..count]));
    }
}

#[test]
fn a_restart_keeps_the_digests_and_reads_no_table_for_them() {
    let (disk, mut storage) = merged();
    let log = LogId { keyspace: KEYSPACE, partition: 1 };
    storage.align_digest(log, digest_of(&events()[..5]));
    let storage = restart(&disk, storage);
    let digest = Work::Compare.run(|| applied(&storage, 9000));
    assert_eq!((digest, disk.traffic(Work::Compare).read), (digest_of(&events()[5..]), 0));
}

#[test]
fn dropped_events_stop_counting_after_a_loss_of_the_notes_a_copy_or_a_new_retention() {
    let (disk, storage) = merged();
    let stored = storage.view().digest(1).unwrap();
    drop(restart(&disk, storage));
    let (missing, damaged) = (disk.fork(), disk.fork());
    missing.remove("tables/NOTES").unwrap();
    damaged.flip_bit("tables/NOTES", 60, 1);
    for disk in [&missing, &damaged] {
        assert_eq!(applied(&open_keeping(disk, NEWEST), 9000), stored);
    }
    let other = starling_storage::Identity { disk: starling_clock::DiskId(8), ..identity() };
    let copy = Storage::open(std::sync::Arc::new(disk.copy()), config(), other).unwrap();
    assert_eq!(applied(&copy, 9000), stored);
    assert_eq!(applied(&open_keeping(&disk, HistoryRetention::default()), 9000), stored);
}
