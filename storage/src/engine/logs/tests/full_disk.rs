//! Which logs give up events when the disk is full, and that the room comes back.

use super::archive::{HOUR_MS, OTHER, cut_all, fill, open_small, small, stamps, work_all};
use super::batches::{batch, produce};
use super::retention::{
    by, fill_with_noise, flood, for_ms, noise, noisy_event, open_with, roomy, with_holes,
};
use super::*;
use crate::{CrashMode, Disk, HistoryRetention, LogPolicy, LogRetention, Progress, RetentionRule};

/// Works as far as the disk allows.
fn try_work(storage: &mut Storage, now_ms: u64) {
    (0..2000).for_each(|_| drop(storage.work(now_ms)));
}

#[test]
fn on_a_full_disk_only_a_log_without_a_retention_gives_way() {
    let dropped = LogPolicy { is_dropped: true, ..LogPolicy::default() };
    let others = [by(RetentionRule::Topic), for_ms(HOUR_MS).into(), dropped];
    for policy in others.into_iter().chain([LogPolicy::default()]) {
        let disk = SimDisk::new(1);
        let mut storage = open_with(&disk, small(), policy);
        fill(&mut storage, 1..101);
        disk.set_capacity(Some(disk.used()));
        try_work(&mut storage, 101);
        let gives_way = policy == LogPolicy::default();
        assert_eq!(stamps(&storage).len() < 100, gives_way, "{policy:?}");
        assert_eq!(storage.given_way().contains_key(&LOG.keyspace), gives_way);
    }
}

#[test]
fn a_disk_that_is_smaller_than_the_change_log_gets_back_what_may_go() {
    let capped = LogRetention { age_ms: None, bytes: Some(500) }.into();
    for (policy, may_go) in
        [(LogPolicy::default(), true), (capped, true), (by(RetentionRule::Topic), false)]
    {
        let disk = SimDisk::new(1);
        let config = Config { reserve_bytes: 16 << 10, ..roomy() };
        let mut storage = open_with(&disk, config, LogPolicy::default());
        fill_with_noise(&mut storage, 1..201);
        disk.set_capacity(Some(disk.used()));
        storage.set_log_retentions([(LOG.keyspace, policy)].into());
        (1..20).for_each(|minute| try_work(&mut storage, minute * 60_000));
        assert_eq!(stamps(&storage).len() < 200, may_go, "{policy:?}");
        assert_eq!(storage.change_range().0 > 1, may_go, "{policy:?}");
        assert_eq!(disk.free().unwrap() > 4 << 10, may_go, "{policy:?}");
    }
}

#[test]
fn writes_go_on_although_they_fill_the_disk_within_a_second() {
    let disk = SimDisk::new(1);
    let config = Config { reserve_bytes: 8 << 10, memtable_bytes_max: 8 << 10, ..roomy() };
    let mut storage = open_with(&disk, config, LogPolicy::default());
    let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, newest)].into());
    disk.set_capacity(Some(256 << 10));
    fill_with_noise(&mut storage, 1..1000);
    assert!(storage.given_way().contains_key(&LOG.keyspace));
    assert!(300 < stamps(&storage).len());
}

/// A storage whose events are in a large memtable, and in the archive of their log.
fn with_large_memtable(disk: &SimDisk, event: impl Fn(u64) -> Event) -> Storage {
    let config = Config { memtable_bytes_max: 1 << 20, wal_segment_bytes_max: 1 << 20, ..small() };
    let mut storage = open_with(disk, config, LogPolicy::default());
    // Much other data in tables, so that a disk with room for only the memtable counts as short.
    let payload = noise(1, 128 << 10);
    apply(&mut storage, Mode::Copy, &Event { keyspace: OTHER, payload, ..event(1) });
    storage.rotate().unwrap();
    for ms in 1..200 {
        apply(&mut storage, Mode::Direct, &event(ms));
        cut_all(&mut storage, ms).unwrap();
        work_all(&mut storage, ms);
    }
    // With the small limit, the disk would not count as short.
    storage.config.change_bytes_max = 1 << 30;
    storage
}

#[test]
fn a_memtable_that_fits_only_compressed_neither_stops_writes_nor_costs_events() {
    let zeros = |ms| Event { payload: vec![0; 1000].into(), ..event("k", ms) };
    for percent in [50, 100] {
        let disk = SimDisk::new(1);
        let mut storage = with_large_memtable(&disk, zeros);
        disk.set_capacity(Some(disk.used() + storage.tree.unflushed_bytes() * percent / 100));
        work_all(&mut storage, 200);
        assert_eq!(storage.tree.unflushed_bytes(), 0);
        apply(&mut storage, Mode::Direct, &zeros(200));
        assert_eq!(storage.given_way().len(), 0);
    }
}

#[test]
fn a_log_gives_way_to_a_flush_that_does_not_fit() {
    let disk = SimDisk::new(1);
    let large = |ms| Event { payload: noise(ms, 128), ..event("k", ms) };
    let mut storage = with_large_memtable(&disk, large);
    disk.set_capacity(Some(disk.used() + storage.tree.unflushed_bytes() / 2));
    (200..204).for_each(|ms| try_work(&mut storage, ms));
    assert!(storage.given_way().contains_key(&LOG.keyspace));
}

/// A storage with 500 events of 1 KiB in an archive that may give way. The last of them, from the time
/// `unflushed_from` on, are also in the memtable.
fn with_large_archive(disk: &SimDisk, unflushed_from: u64) -> Storage {
    let config = Config { memtable_bytes_max: 1 << 20, wal_segment_bytes_max: 1 << 20, ..small() };
    let mut storage = open_with(disk, config.clone(), by(RetentionRule::Topic));
    let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, newest)].into());
    for ms in 1..=500 {
        if ms == unflushed_from {
            storage.rotate().unwrap();
        }
        apply(&mut storage, Mode::Direct, &Event { payload: noise(ms, 128), ..event("k", ms) });
        cut_all(&mut storage, ms).unwrap();
        work_all(&mut storage, ms);
    }
    drop(storage);
    let config = Config { change_bytes_max: 1 << 30, ..config };
    let mut storage = open_with(disk, config, LogPolicy::default());
    storage.set_keyspaces([(LOG.keyspace, newest)].into());
    work_all(&mut storage, 500);
    storage
}

#[test]
fn a_log_gives_way_to_a_memtable_that_is_too_large_to_try_a_flush() {
    let disk = SimDisk::new(1);
    let mut storage = with_large_archive(&disk, 1);
    disk.set_capacity(Some(disk.used() + storage.tree.unflushed_bytes() / 14));
    (501..505).for_each(|ms| try_work(&mut storage, ms));
    apply(&mut storage, Mode::Direct, &event("k", 505));
}

/// After a failure, a node waits before it tries the flush again. Its upkeep goes on meanwhile, and
/// must not free more space than the flush needs.
#[test]
fn freeing_space_for_a_failed_flush_stops_once_the_flush_fits() {
    let disk = SimDisk::new(1);
    let mut storage = with_large_archive(&disk, 500);
    for ms in 501..600 {
        let payload = noise(ms, 128);
        apply(&mut storage, Mode::Direct, &Event { payload, ..event(&ms.to_string(), ms) });
    }
    storage.rotate().unwrap();
    disk.set_capacity(Some(disk.used() + (60 << 10)));
    let mut flush = storage.begin_job(600).expect("a memtable is frozen");
    while flush.step() == Progress::Did {}
    assert!(matches!(storage.finish_job(flush), Err(Error::Full { .. })));
    for (now_ms, free, is_freeing) in [(601, 60 << 10, true), (602, 300 << 10, false)] {
        disk.set_capacity(Some(disk.used() + free));
        (0..100).for_each(|_| drop(storage.upkeep(now_ms)));
        assert_eq!(storage.status().is_reclaiming, is_freeing);
    }
}

#[test]
fn a_log_gives_way_to_a_rewrite_of_tables_that_does_not_fit() {
    let disk = SimDisk::new(1);
    let config = Config { reserve_bytes: 1 << 10, memtable_bytes_max: 1 << 20, ..roomy() };
    let mut storage = open_with(&disk, config, LogPolicy::default());
    storage.set_keyspaces([LOG.keyspace, OTHER].map(|it| (it, HistoryRetention::default())).into());
    flood(&mut storage, 1..200);
    fill_with_noise(&mut storage, 200..300);
    storage.request_full_merge();
    work_all(&mut storage, 300);
    let table_bytes = storage.status().table_bytes;

    disk.set_capacity(Some(disk.used()));
    storage.set_keyspaces([(LOG.keyspace, HistoryRetention::default())].into());
    (301..305).for_each(|ms| try_work(&mut storage, ms));
    assert!(storage.given_way().contains_key(&LOG.keyspace));
    assert!(storage.status().table_bytes < table_bytes);
}

/// A lagging replica keeps its new events in the change log until it has caught up. If they fill the
/// disk, the replica cannot store the older events that it lacks, and so never catches up.
#[test]
fn a_replica_that_is_behind_on_a_full_disk_gets_room_to_catch_up() {
    for (policy, is_behind, gets_room) in [
        (LogPolicy::default(), true, true),
        (LogPolicy::default(), false, false),
        (by(RetentionRule::Topic), true, false),
    ] {
        let disk = SimDisk::new(1);
        let mut storage = open_with(&disk, Config { reserve_bytes: 16 << 10, ..roomy() }, policy);
        for ms in 100..200 {
            apply(&mut storage, Mode::Direct, &noisy_event(ms));
            work_all(&mut storage, ms);
        }
        disk.set_capacity(Some(disk.used()));
        if is_behind {
            let page =
                LogPage { events: vec![(noisy_event(1), Marks::NONE)], ..LogPage::default() };
            ask(&mut storage, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
        }
        try_work(&mut storage, 200);
        assert_eq!(storage.change_range().0 > 1, gets_room, "{policy:?}, {is_behind}");
        assert_eq!(storage.given_way().contains_key(&LOG.keyspace), gets_room);
    }
}

/// The replica has the page's event, but must archive it because the page begins after a gap.
#[test]
fn a_replica_that_cannot_archive_a_page_gets_room_to_catch_up() {
    let disk = SimDisk::new(1);
    let config = Config { reserve_bytes: 16 << 10, ..roomy() };
    let mut storage = open_with(&disk, config, LogPolicy::default());
    for ms in 100..200 {
        apply(&mut storage, Mode::Direct, &noisy_event(ms));
        work_all(&mut storage, ms);
    }
    disk.set_capacity(Some(disk.used()));
    let events = vec![(noisy_event(100), Marks::NONE)];
    let page = LogPage { first: 50, events, ..LogPage::default() };
    let requests =
        [LogRequest::CatchUp { log: LOG, page, votes_from: 0 }, LogRequest::Report { log: LOG }];
    let answers = storage.serve_logs(&requests, 200, |_| {});
    try_work(&mut storage, 200);
    assert!(1 < storage.change_range().0);
    let answers = answers.expect("the page fails no other request");
    assert!(matches!(answers[..], [LogAnswer::At(LogPosition { next: 0, .. }), _]), "{answers:?}");
}

/// A node pauses after each failure, so copying a segment piece by piece takes minutes.
#[test]
fn a_segment_whose_copy_cannot_fit_gives_way_without_one() {
    let disk = SimDisk::new(1);
    let config = Config { reserve_bytes: 32 << 10, change_segment_bytes_max: 64 << 10, ..roomy() };
    let mut storage = open_with(&disk, config, LogPolicy::default());
    fill_with_noise(&mut storage, 1..601);
    disk.set_capacity(Some(disk.used()));
    for _ in 0..1000 {
        storage.work(60_000).unwrap();
        assert_eq!(storage.logs.archive.bytes(), 0);
    }
    let (first_change, _) = storage.change_range();
    assert!((100..300).contains(&first_change), "one segment is enough: {first_change}");
    assert_eq!(stamps(&storage), (first_change..601).collect::<Vec<_>>());
    assert!(storage.given_way().contains_key(&LOG.keyspace));
    assert_eq!(storage.take_lacks(60_000), []);
}

#[test]
fn a_full_disk_gets_back_what_a_dropped_keyspace_has_in_the_change_log() {
    [RetentionRule::Topic, RetentionRule::Default]
        .map(by)
        .into_iter()
        .for_each(drop_neighbour_on_full_disk);
}

fn drop_neighbour_on_full_disk(policy: LogPolicy) {
    let disk = SimDisk::new(1);
    let config = Config { reserve_bytes: 8 << 10, ..roomy() };
    let mut storage = open_with(&disk, config, policy);
    fill(&mut storage, 1..21);
    // Its tables stay small, so that dropping them frees little.
    let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, newest), (OTHER, newest)].into());
    flood(&mut storage, 21..2000);
    disk.set_capacity(Some(disk.used()));
    storage.set_keyspaces([(LOG.keyspace, newest)].into());
    try_work(&mut storage, HOUR_MS);
    assert!(100 < storage.change_range().0 && !storage.status().full, "{:?}", storage.status());
    assert_eq!(stamps(&storage), (1..21).collect::<Vec<_>>());
}

#[test]
fn retries_are_recognized_after_a_full_disk_has_shortened_the_change_log() {
    let disk = SimDisk::new(1);
    let config = Config { reserve_bytes: 32 << 10, change_segment_bytes_max: 4 << 10, ..roomy() };
    let mut storage = open_with(&disk, config.clone(), by(RetentionRule::Topic));
    let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, newest), (OTHER, newest)].into());
    fill(&mut storage, 1..21);
    let send = |storage: &mut _, ms, sequence| produce(storage, batch(ms, sequence, &["b".into()]));
    (0..2).for_each(|n| _ = send(&mut storage, 21 + u64::from(n), u8::into(n)));
    flood(&mut storage, 30..2000);
    storage.request_full_merge();
    work_all(&mut storage, 2000);
    disk.set_capacity(Some(disk.used()));
    storage.set_keyspaces([(LOG.keyspace, newest)].into());
    try_work(&mut storage, HOUR_MS / 2);
    drop(storage);
    disk.set_capacity(None);
    disk.restart(CrashMode::LoseUnsynced);

    let mut storage = open_with(&disk, config, by(RetentionRule::Topic));
    assert!(30 < storage.change_range().0);
    let find = |ms| storage.find_request(LOG.partition, LOG.keyspace, b"k", event("k", ms).request);
    assert_eq!(find(20).unwrap(), Some(crate::Earlier::Kept(event("k", 20))));
    assert_eq!(
        find(1).unwrap(),
        Some(crate::Earlier::Dropped(stamp(1))),
        "carrying it out again would undo the others"
    );
    assert_eq!(find(25).unwrap(), None);
    assert_eq!(storage.reached(LOG.keyspace, event("k", 21).request, Stamp::ZERO).unwrap(), 21);
    let repeated = send(&mut storage, 3000, 0);
    assert!(
        matches!(repeated, ConditionOutcome::Repeated { offset: Some(20), .. }),
        "{repeated:?}"
    );
    assert_eq!(send(&mut storage, 3001, 3), ConditionOutcome::Conflict(None));
    assert_eq!(send(&mut storage, 3002, 2), ConditionOutcome::Taken);
    work_all(&mut storage, 2 * HOUR_MS);
    assert_eq!(disk.list("requests").unwrap(), [""; 0]);
}

#[test]
fn no_log_gives_way_once_the_disk_has_room_again() {
    let config = Config { reserve_bytes: 8 << 10, ..small() };
    let mut storage = open_with(&SimDisk::new(1), config, LogPolicy::default());
    fill(&mut storage, 1..101);
    // The reserve is not refilled until the flush that it was lent to has ended.
    storage.reserve.lend(u64::MAX).unwrap();
    storage.drop.is_due = true;
    (0..100).for_each(|_| drop(storage.upkeep(101)));
    assert_eq!(stamps(&storage).len(), 100);
}

#[test]
fn a_damaged_file_stays_on_a_short_disk_until_its_records_are_fetched() {
    let disk = SimDisk::new(2);
    drop(with_holes(&disk));
    disk.replace("changes/1.log.damaged", b"the last copy");
    let mut storage = open_small(&disk, &[]);
    work_all(&mut storage, 400);
    for (now_ms, free, stays) in [(401, 3500, true), (402, 0, false)] {
        disk.set_capacity(Some(disk.used() + free));
        try_work(&mut storage, now_ms);
        assert_eq!(disk.exists("changes/1.log.damaged").unwrap(), stays);
    }
}
