//! What a repair saves from the write-ahead log reads as it did before.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::support::*;
use starling_clock::Stamp;
use starling_storage::batch::{KEY, NewRecord, Writer};
use starling_storage::offline::{RepairOptions, Step, repair};
use starling_storage::{
    Action, Annotation, Disk, Event, Order, Role, SimDisk, Storage, Sync, Write,
};

/// The storage that has taken these events, and its copy after a repair that cost none of them.
fn intact_and_repaired(events: &[Event]) -> [Storage; 2] {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    let doomed = Write::Meta { name: "doomed".to_owned(), value: (0..=255).collect() };
    for write in [doomed].into_iter().chain(events.iter().map(copy)) {
        storage.commit(vec![write], Sync::Now, 1).unwrap();
    }
    drop(storage);
    let damaged = disk.fork();
    damaged.flip_bit(&format!("wal/{}", damaged.list("wal").unwrap()[0]), 200, 1);
    let options = RepairOptions { write: true, cut_log: true, ..RepairOptions::default() };
    let done = repair(Arc::new(damaged.clone()), &options, |_, _| {}).unwrap();
    assert!(done.steps.contains(&Step::SalvageLog { events: events.len() as u64 }), "{done:?}");
    [open(&disk), open(&damaged)]
}

fn expiring(key: &[u8], ms: u64, role: Role) -> Event {
    let attributes = Annotation { deadline_ms: Some(50), role, ..Annotation::default() }.alone();
    Event { attributes, ..event(key, ms, b"") }
}

#[test]
fn the_key_index_gets_the_records_of_a_batch_and_not_the_batch() {
    let mut writer = Writer::new(0, 1);
    let (key, value) = (Some(&b"key"[..]), Some(&b"value"[..]));
    writer.push(NewRecord { offset: 0, time_ms: 1, key, value, headers: &[] });
    let attributes = Annotation::only(Role::Batch { span: 1, is_indexed: true });
    for storage in intact_and_repaired(&[Event { attributes, ..event(KEY, 10, &writer.finish()) }])
    {
        let events = storage.view().partition_events(1, None, 10, 1 << 20).unwrap().events;
        assert_eq!(events.into_iter().map(|it| it.key).collect::<Vec<_>>(), ["key"]);
    }
}

#[test]
fn a_value_still_expires() {
    for mut storage in intact_and_repaired(&[expiring(b"key", 10, Role::default())]) {
        assert_eq!(storage.due(50, &BTreeSet::new()).unwrap().writes.len(), 1);
    }
}

#[test]
fn an_expiry_hides_no_late_write() {
    let expiry = expiring(b"key", 60, Role::Expiry { of: stamp(10) });
    let expiry = Event { action: Action::Delete, ..expiry };
    let late = event(b"key", 20, b"late");
    for storage in
        intact_and_repaired(&[expiring(b"key", 10, Role::default()), expiry, late.clone()])
    {
        assert_eq!(
            storage.view().get(1, KEYSPACE, b"key", Stamp::MAX).unwrap(),
            Some(late.clone())
        );
    }
}

#[test]
fn a_repeated_write_is_one_version() {
    let first = event(b"key", 10, b"deposit");
    let second = Event { stamp: stamp(20), ..first.clone() };
    for storage in intact_and_repaired(&[first, second]) {
        let (view, order) = (storage.view(), Order::Ascending);
        let page = view.versions(1, KEYSPACE, b"key", Stamp::ZERO, Stamp::MAX, order, 10, 1 << 20);
        assert_eq!(page.unwrap().events.iter().map(|it| it.stamp).collect::<Vec<_>>(), [stamp(20)]);
    }
}
