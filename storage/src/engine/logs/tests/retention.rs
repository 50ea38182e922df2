//! What takes events from a log and what does not, and how a log gets back what it lacks.

use std::ops::Range;

use super::archive::{
    HOUR_MS, OTHER, archived, cut_all, fill, open_small, small, stamps, work_all,
};
use super::*;
use crate::offline::{self, RepairOptions};
use crate::{
    CrashMode, Disk, HistoryRetention, Lack, LogPolicy, LogRetention, LogsConfig, Progress,
    RetentionRule,
};

pub(super) fn open_with(disk: &SimDisk, config: Config, policy: LogPolicy) -> Storage {
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity).unwrap();
    storage.set_log_retentions([(LOG.keyspace, policy)].into());
    storage
}

pub(super) fn by(rule: RetentionRule) -> LogPolicy {
    LogPolicy { rule, ..LogPolicy::default() }
}

pub(super) fn for_ms(age_ms: u64) -> LogRetention {
    LogRetention { age_ms: Some(age_ms), bytes: None }
}

/// The change log drops nothing for its size.
pub(super) fn roomy() -> Config {
    Config { change_bytes_max: 1 << 30, ..small() }
}

pub(super) fn flood(storage: &mut Storage, ms: Range<u64>) {
    for ms in ms {
        apply(storage, Mode::Copy, &Event { keyspace: OTHER, ..event("k", ms) });
        work_all(storage, ms);
    }
}

/// An event whose value does not compress.
pub(super) fn noisy_event(ms: u64) -> Event {
    let noise =
        (0..40).flat_map(|at| (ms * 40 + at).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    Event { payload: noise.collect(), ..event("k", ms) }
}

pub(super) fn fill_with_noise(storage: &mut Storage, ms: Range<u64>) {
    for ms in ms {
        apply(storage, Mode::Direct, &noisy_event(ms));
        cut_all(storage, ms).unwrap();
        work_all(storage, ms);
    }
}

#[test]
fn a_busy_neighbour_takes_nothing() {
    let mut storage = open_with(&SimDisk::new(1), small(), LogPolicy::default());
    fill(&mut storage, 1..21);
    flood(&mut storage, 21..1000);
    assert!(800 < storage.change_range().0);
    assert_eq!(stamps(&storage), (1..21).collect::<Vec<_>>());
}

#[test]
fn by_default_a_keyspace_keeps_the_size_of_the_change_log() {
    let mut storage = open_with(&SimDisk::new(1), small(), LogPolicy::default());
    fill(&mut storage, 1..1001);
    let left = stamps(&storage);
    assert_eq!(left, (left[0]..1001).collect::<Vec<_>>());
    let (bytes, most) = (storage.logs.archive.bytes(), small().change_bytes_max);
    assert!(1 < left[0] && (most..2 * most).contains(&bytes), "{bytes}");
}

#[test]
fn a_short_age_holds_while_the_change_log_has_everything_and_after_a_restart() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, roomy(), for_ms(HOUR_MS).into());
    fill(&mut storage, 1..101);
    work_all(&mut storage, HOUR_MS + 58);
    assert_eq!(stamps(&storage), (58..101).collect::<Vec<_>>());
    let read = LogRequest::Read { log: LOG, from: 0, bytes_max: 1 };
    assert!(
        matches!(ask(&mut storage, read), LogAnswer::Page(LogPage { first: 0, .. })),
        "for a replica"
    );
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let mut storage = open_with(&disk, small(), LogRetention::default().into());
    work_all(&mut storage, HOUR_MS);
    assert_eq!(stamps(&storage), (58..101).collect::<Vec<_>>(), "a longer one brings nothing back");
    assert_eq!(storage.take_lacks(HOUR_MS), []);
}

#[test]
fn a_replica_that_catches_up_does_not_serve_what_its_source_has_removed() {
    let mut source = open_with(&SimDisk::new(1), roomy(), for_ms(HOUR_MS).into());
    fill(&mut source, 1..101);
    work_all(&mut source, HOUR_MS + 58);
    for (policy, first) in [(for_ms(HOUR_MS).into(), 58), (LogPolicy::default(), 1)] {
        let mut replica = open_with(&SimDisk::new(2), roomy(), policy);
        let mut from = 0;
        while from < 100 {
            let read = LogRequest::Read { log: LOG, from, bytes_max: 1 << 20 };
            let LogAnswer::Page(page) = ask(&mut source, read) else { panic!("it has the log") };
            for (event, _) in &page.events {
                apply(&mut replica, Mode::Copy, event);
            }
            from = page.next();
            ask(&mut replica, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
        }
        assert_eq!(stamps(&replica), (first..101).collect::<Vec<_>>());
    }
}

#[test]
fn what_has_expired_is_not_copied() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, small(), for_ms(1000).into());
    fill(&mut storage, 1..11);
    flood(&mut storage, HOUR_MS..HOUR_MS + 200);
    assert!(100 < storage.change_range().0 && !disk.exists("archive").unwrap());
}

#[test]
fn a_late_event_goes_by_its_own_stamp() {
    let mut storage = open_with(&SimDisk::new(1), roomy(), for_ms(HOUR_MS).into());
    fill(&mut storage, 1..11);
    storage.close(stamp(500));
    cut(&mut storage, 500, &[]);
    apply(&mut storage, Mode::Copy, &event("late", 400));
    fill(&mut storage, 510..511);
    work_all(&mut storage, HOUR_MS + 300);
    assert_eq!(stamps(&storage), [400, 510]);
}

#[test]
fn a_short_size_holds_while_the_change_log_has_everything() {
    let own = LogRetention { age_ms: None, bytes: Some(2 << 10) };
    let mut storage = open_with(&SimDisk::new(1), roomy(), own.into());
    fill(&mut storage, 1..2001);
    (1..=2).for_each(|hours| work_all(&mut storage, hours * HOUR_MS));
    let left = stamps(&storage);
    assert!((40..1500).contains(&left.len()) && left.last() == Some(&2000), "{}", left.len());
}

#[test]
fn a_bound_that_is_not_enforced_removes_only_what_the_default_would() {
    let (own, enforced) =
        (LogRetention { age_ms: Some(1), bytes: Some(0) }, LogRetention::default());
    for config in [small(), roomy()] {
        let left =
            [RetentionRule::Extended { own, enforced }, RetentionRule::Default].map(|rule| {
                let mut storage = open_with(&SimDisk::new(1), config.clone(), by(rule));
                fill(&mut storage, 1..401);
                work_all(&mut storage, HOUR_MS);
                stamps(&storage)
            });
        assert_eq!(left[0], left[1]);
    }
}

#[test]
fn the_default_age_counts_from_a_restore() {
    let week_ms = small().change_age_ms_max;
    let policy = LogPolicy { filled_ms: 3 * week_ms, ..by(RetentionRule::Topic) };
    let mut storage = open_with(&SimDisk::new(1), small(), policy);
    fill(&mut storage, 1..101);
    work_all(&mut storage, 4 * week_ms - HOUR_MS);
    assert_eq!(stamps(&storage).len(), 100);
    work_all(&mut storage, 4 * week_ms + HOUR_MS);
    assert_eq!(stamps(&storage), [0_u64; 0]);
}

#[test]
fn the_change_log_waits_for_a_cut_only_so_long() {
    let logs = LogsConfig { pending_bytes_max: 8 << 10, ..LogsConfig::tiny() };
    let mut storage = open_with(&SimDisk::new(1), Config { logs, ..small() }, LogPolicy::default());
    put(&mut storage, "k", 1);
    flood(&mut storage, 2..1000);
    assert!((8 << 10..16 << 10).contains(&storage.status().change_bytes));
}

#[test]
fn writers_are_slowed_down_while_the_copying_is_behind() {
    let disk = SimDisk::new(1);
    fill(&mut open_with(&disk, roomy(), by(RetentionRule::Topic)), 1..401);
    let mut storage = open_with(&disk, small(), by(RetentionRule::Topic));
    // The thread of the job that copies gets no time.
    let mut held = None;
    while let Some(mut job) = storage.begin_archive_job(400).unwrap() {
        if job.is_handover() {
            held = Some(job);
        } else {
            while job.step() == Progress::Did {}
            storage.finish_archive_job(job).unwrap();
        }
    }
    assert_eq!(storage.handover_pressure(), 0, "not for what was there before");
    flood(&mut storage, 401..1000);
    assert_eq!((storage.pressure(), storage.change_range().0), (100, 1));
    storage.finish_archive_job(held.unwrap()).unwrap();
    work_all(&mut storage, 1000);
    assert_eq!((storage.pressure(), stamps(&storage).len()), (0, 400));
}

/// A replica of a log with 400 events that has lost its first and its third segment.
pub(super) fn with_holes(disk: &SimDisk) -> (Storage, Vec<Range<u64>>) {
    fill(&mut open_small(disk, &[]), 1..401);
    let dir = format!("archive/{}", disk.list("archive").unwrap()[0]);
    let names = disk.list(&dir).unwrap().into_iter().filter(|name| name.contains(".log"));
    names.step_by(2).take(2).for_each(|name| disk.remove(&format!("{dir}/{name}")).unwrap());
    let mut storage = open_small(disk, &[]);
    let [Lack { offsets, .. }] = &storage.take_lacks(400)[..] else { panic!("one log lacks any") };
    assert_eq!(offsets.len(), 2);
    (storage, offsets.clone())
}

#[test]
fn readers_wait_for_what_is_lacking_until_it_is_filled() {
    let (mut source, disk) = (open_small(&SimDisk::new(1), &[]), SimDisk::new(2));
    fill(&mut source, 1..401);
    let (mut storage, holes) = with_holes(&disk);
    for Range { start: from, end } in holes {
        let view = storage.view();
        assert!(matches!(view.whole_log(LOG, from, 1, 1), Err(Error::Lacking)));
        assert!(matches!(view.whole_log_at(LOG, stamp(from + 1)), Err(Error::Lacking)));
        assert_eq!(view.whole_log(LOG, end, 1, 1).unwrap().first, end);
        assert_eq!(view.whole_log_at(LOG, stamp(400)).unwrap(), 399);
        let read = LogRequest::Read { log: LOG, from, bytes_max: 1 << 20 };
        let LogAnswer::Page(page) = ask(&mut source, read) else { panic!() };
        assert_eq!(
            ask(&mut storage, LogRequest::Fill { log: LOG, from, page }),
            LogAnswer::Accepted
        );
    }
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let storage = open_small(&disk, &[]);
    assert_eq!(
        (stamps(&storage), storage.lacking_logs()),
        ((1..401).collect::<Vec<_>>(), Vec::new())
    );
}

#[test]
fn what_no_replica_has_is_a_gap_and_is_asked_for_again_later() {
    let disk = SimDisk::new(2);
    let (mut storage, holes) = with_holes(&disk);
    for hole in &holes {
        let page = LogPage { first: hole.end, ..LogPage::default() };
        ask(&mut storage, LogRequest::Fill { log: LOG, from: hole.start, page });
    }
    work_all(&mut storage, 400);
    drop(storage);
    let mut storage = open_small(&disk, &[]);
    assert_eq!(storage.view().whole_log(LOG, 0, 1, 1).unwrap().first, holes[0].end);
    assert_eq!(storage.take_lacks(400), []);
    assert_eq!(storage.take_lacks(2 * HOUR_MS), [Lack { log: LOG, offsets: holes }]);
}

/// Writes a log of 400 events. Returns the path of its first segment.
fn first_segment(disk: &SimDisk) -> String {
    fill(&mut open_small(disk, &[]), 1..401);
    format!("archive/{}/{:020}.log", disk.list("archive").unwrap()[0], 1)
}

/// Fetches these offsets from a replica that has all 400 events.
fn fetch(storage: &mut Storage, mut offsets: Range<u64>) {
    let mut source = open_small(&SimDisk::new(1), &[]);
    fill(&mut source, 1..401);
    while !offsets.is_empty() {
        let from = offsets.start;
        let read = LogRequest::Read { log: LOG, from, bytes_max: 1 << 20 };
        let LogAnswer::Page(page) = ask(&mut source, read) else { panic!() };
        offsets.start = page.next();
        assert_eq!(ask(storage, LogRequest::Fill { log: LOG, from, page }), LogAnswer::Accepted);
    }
}

#[test]
fn a_repair_finds_a_segment_whose_end_is_zeroed_or_cut_off() {
    for is_zeroed in [true, false] {
        let disk = SimDisk::new(2);
        let path = first_segment(&disk);
        let mut bytes = disk.contents(&path).unwrap();
        // Only its header is left.
        bytes[32..].fill(0);
        disk.replace(&path, if is_zeroed { &bytes[..] } else { &bytes[..32] });
        let options = RepairOptions { write: true, disk: DiskId(9), ..RepairOptions::default() };
        let repair = offline::repair(Arc::new(disk.clone()), &options, |_, _| {}).unwrap();
        assert_eq!(repair.losses.len(), 1, "{repair:?}");
        assert!(offline::verify(&disk, |_, _| {}).unwrap().is_clean());
        let mut storage = open_small(&disk, &[]);
        let lacking = storage.take_lacks(400).remove(0).offsets.remove(0);
        fetch(&mut storage, lacking);
        assert_eq!(stamps(&storage), (1..401).collect::<Vec<_>>());
    }
}

#[test]
fn damage_whose_records_were_fetched_is_not_reported_again() {
    let disk = SimDisk::new(2);
    let mut storage = open_with(&disk, Config::default(), LogPolicy::default());
    fill(&mut storage, 1..31);
    let path = format!("archive/{:020}-{:010}/{:020}.log", LOG.keyspace.0, LOG.partition, 1);
    let events = Logged::copies(0, (1..31).map(|ms| (event("k", ms), Marks::NONE, 0)));
    let mut lengths = Vec::new();
    for frame in events.chunks(10) {
        storage.logs.archive.add(LOG, frame).unwrap();
        lengths.push(disk.contents(&path).unwrap().len() as u64);
    }
    drop(storage);
    disk.flip_bit(&path, lengths[1] - 1, 0);
    disk.remove(&path.replace(".log", ".idx")).unwrap();
    let mut storage = open(&disk);
    assert_eq!(storage.damage_log().status().places, 1);
    storage.logs.archive.add(LOG, &events).unwrap();
    drop(storage);
    assert!(offline::verify(&disk, |_, _| {}).unwrap().is_clean(), "a repair would do nothing");
    let storage = open(&disk);
    assert_eq!((storage.damage_log().status().places, stamps(&storage).len()), (0, 30));
}

#[test]
fn what_was_lost_and_found_is_lacking_when_it_goes_again() {
    let disk = SimDisk::new(2);
    let path = first_segment(&disk);
    disk.remove(&path).unwrap();
    let mut storage = open_small(&disk, &[]);
    let hole = storage.take_lacks(400).remove(0).offsets.remove(0);
    let page = LogPage { first: hole.end, ..LogPage::default() };
    ask(&mut storage, LogRequest::Fill { log: LOG, from: hole.start, page });
    work_all(&mut storage, 400);
    fetch(&mut storage, hole);
    work_all(&mut storage, 400);
    drop(storage);
    disk.remove(&path).unwrap();
    let storage = open_small(&disk, &[]);
    assert!(matches!(storage.view().whole_log(LOG, 0, 1, 1), Err(Error::Lacking)));
}

/// As after a repair that has cut the write-ahead log.
#[test]
fn an_archive_ends_with_its_log() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, roomy(), LogPolicy::default());
    fill(&mut storage, 1..11);
    let ahead = (1..21).map(|ms| (event("k", ms), Marks::NONE, 0));
    storage.logs.archive.add(LOG, &Logged::copies(0, ahead)).unwrap();
    drop(storage);
    fill(&mut open_small(&disk, &[]), 51..61);
    assert_eq!(stamps(&open_small(&disk, &[])), (1..11).chain(51..61).collect::<Vec<_>>());
    assert_eq!(archived(&disk), 2);
}

/// Pending once more, it would be in each cut that this replica proposes, and the others would refuse them all.
#[test]
fn an_event_that_comes_back_after_a_repair_does_not_stop_the_log() {
    let disk = SimDisk::new(1);
    fill(&mut open_small(&disk, &[]), 1..101);
    let (disk, cluster) = (disk.copy(), "test".to_owned());
    let identity = Identity { cluster, node: NodeId(1), disk: DiskId(10) };
    let mut storage = Storage::open(Arc::new(disk.clone()), small(), identity).unwrap();
    // It restarts while it is being filled.
    flood(&mut storage, 101..200);
    drop(storage);
    let mut storage = open_small(&disk, &[]);
    for (ms, provenance) in
        [(5, Provenance::AntiEntropy), (6, Provenance::Hint), (150, Provenance::AntiEntropy)]
    {
        let write =
            Write::Apply { event: event(&format!("lost{ms}"), ms), provenance, mode: Mode::Copy };
        storage.commit(vec![write], Sync::Now, ms).unwrap();
    }
    storage.close(stamp(200));
    assert_eq!(join(&mut storage, 2).pending, [6, 150].map(stamp));
    assert!(!storage.logs.note_named(LOG, stamp(5)), "its source may name it for a cut");
}

#[test]
fn a_short_age_holds_while_the_time_of_ages_is_behind_the_stamps() {
    let mut storage = open_with(&SimDisk::new(1), roomy(), for_ms(60_000).into());
    put(&mut storage, "k", 9 * HOUR_MS);
    cut_all(&mut storage, 9 * HOUR_MS).unwrap();
    work_all(&mut storage, 1);
    // A leap of that time is no age.
    (0..60).for_each(|seconds| work_all(&mut storage, HOUR_MS + seconds * 1000));
    assert_eq!(stamps(&storage).len(), 1);
    (60..120).for_each(|seconds| work_all(&mut storage, HOUR_MS + seconds * 1000));
    assert_eq!(stamps(&storage), [0_u64; 0]);
}

/// Found by the simulator: the event was pending again, and stopped the log.
#[test]
fn a_write_that_was_held_up_is_known_by_its_log_when_nothing_else_has_it() {
    let mut storage = open_small(&SimDisk::new(1), &[]);
    let newest = HistoryRetention { versions_max: Some(1), age_ms_max: None };
    storage.set_keyspaces([(LOG.keyspace, newest), (OTHER, HistoryRetention::default())].into());
    fill(&mut storage, 1001..1021);
    flood(&mut storage, 1..300);
    storage.request_full_merge();
    work_all(&mut storage, 2000);
    let write =
        Write::Apply { event: event("k", 1005), provenance: Provenance::Write, mode: Mode::Copy };
    assert_eq!(storage.commit(vec![write], Sync::Now, 2000).unwrap(), [Outcome::Duplicate]);
}

#[test]
fn a_replica_keeps_what_it_has_before_a_gap() {
    let disk = SimDisk::new(1);
    let mut storage = open_with(&disk, roomy(), LogPolicy::default());
    fill(&mut storage, 1..21);
    copy(&mut storage, "k", 100);
    let position = LogPosition { cuts: 9, next: 51, up_to: stamp(100), ballot: ballot(1) };
    let (events, end) =
        (vec![(event("k", 100), Marks::NONE)], LogEnd { position, pending: vec![] });
    let page = LogPage { first: 50, events, end: Some(end), ..LogPage::default() };
    ask(&mut storage, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    let lacks = open_with(&disk, roomy(), LogPolicy::default()).take_lacks(100);
    assert_eq!((lacks[0].offsets.len(), &lacks[0].offsets[0]), (1, &(20..50)));
}

#[test]
fn the_account_counts_the_unused_parts_of_the_write_ahead_log() {
    let disk = SimDisk::new(1);
    let config = Config { memtable_bytes_max: 1 << 20, wal_segment_bytes_max: 64 << 10, ..roomy() };
    let mut storage = open_with(&disk, config, LogPolicy::default());
    for ms in (1..2000).step_by(100) {
        fill(&mut storage, ms..ms + 100);
        let told: u64 = storage.usage().unwrap().files.iter().map(|(_, bytes)| bytes).sum();
        assert!(told.abs_diff(disk.used()) < told / 10, "{told} of {}", disk.used());
    }
}

/// Eight bytes a word, which do not compress.
pub(super) fn noise(seed: u64, words: u64) -> Bytes {
    (0..words)
        .flat_map(|sequence| RequestId { client: seed, sequence }.hash().to_le_bytes())
        .collect()
}

/// Found by `starling-chaos life`: the log began at a mark, and those of a large file are far apart.
#[test]
fn a_small_size_holds_within_a_large_segment() {
    let mut storage = open_with(&SimDisk::new(1), Config::default(), LogPolicy::default());
    for ms in 1..=300 {
        apply(&mut storage, Mode::Direct, &Event { payload: noise(ms, 1250), ..event("k", ms) });
    }
    cut_all(&mut storage, 300).unwrap();
    for count in [50, 40, 30, 20, 10] {
        let own = LogRetention { age_ms: None, bytes: Some(count * 10_000) };
        storage.set_log_retentions([(LOG.keyspace, own.into())].into());
        (1..=2).for_each(|hours| work_all(&mut storage, hours * HOUR_MS));
        let left = stamps(&storage).len() as u64;
        assert!((count..count + 7).contains(&left), "{left} for {count}");
    }
}

/// A sample of its recent events has only small ones.
#[test]
fn a_size_holds_with_a_few_large_events_among_many_small_ones() {
    let own = LogRetention { age_ms: None, bytes: Some(20_000) };
    let mut storage = open_with(&SimDisk::new(1), Config::default(), own.into());
    for ms in 1..=203 {
        let payload = noise(ms, if ms <= 200 { 1 } else { 5000 });
        apply(&mut storage, Mode::Direct, &Event { payload, ..event("k", ms) });
    }
    cut_all(&mut storage, 203).unwrap();
    (1..=2).for_each(|hours| work_all(&mut storage, hours * HOUR_MS));
    assert_eq!(stamps(&storage), [203]);
}

/// Found by `starling-chaos life`: tables were evaluated by their numbers of blocks.
#[test]
fn a_drop_frees_a_few_large_values_among_many_small_ones() {
    let config = Config { memtable_bytes_max: 4 << 20, ..Config::default() };
    let mut storage = open_with(&SimDisk::new(1), config, LogPolicy::default());
    let all = HistoryRetention::default();
    storage.set_keyspaces([(LOG.keyspace, all), (OTHER, all)].into());
    for ms in 1..=4000_u64 {
        let (keyspace, words) = if ms % 200 == 1 { (OTHER, 8000) } else { (LOG.keyspace, 128) };
        let payload = noise(ms, words);
        apply(
            &mut storage,
            Mode::Direct,
            &Event { keyspace, payload, ..event(&ms.to_string(), ms) },
        );
    }
    work_all(&mut storage, 4000);
    let before = storage.tree.status().table_bytes;
    storage.set_keyspaces([(LOG.keyspace, all)].into());
    work_all(&mut storage, 4000);
    let left = storage.table_bytes_by_keyspace().unwrap();
    assert!(2 << 20 < before && !left.contains_key(&OTHER), "{left:?} of {before}");
}

/// Found by `life`: the log had the write twice, without a mark.
#[test]
fn a_second_attempt_is_marked_after_a_busy_neighbour_has_turned_the_change_log() {
    let attempt = |ms| Event { stamp: stamp(ms), repeated: 10 < ms, ..event("k", 10) };
    for (first, second) in [(20, 10), (10, 20)] {
        let mut storage = open_with(&SimDisk::new(1), small(), LogPolicy::default());
        apply(&mut storage, Mode::Copy, &attempt(first));
        cut(&mut storage, first, &[first]);
        flood(&mut storage, 21..400);
        assert!(1 < storage.change_range().0);
        apply(&mut storage, Mode::Copy, &attempt(second));
        let (_, marks) = cut(&mut storage, 20, &[second]).events[0];
        assert!(marks.has(Marks::AGAIN), "{second} after {first}: {marks:?}");
    }
}

/// The log has the events of one key at 10, at 20 and, late, at 15. The tree has only the newest, and the change log none.
fn with_versions_only_in_the_log(disk: &SimDisk) -> Storage {
    keep_versions_only_in_the_log(open_with(disk, small(), LogPolicy::default()))
}

fn keep_versions_only_in_the_log(mut storage: Storage) -> Storage {
    let all = HistoryRetention::default();
    let newest = HistoryRetention { versions_max: Some(1), ..all };
    storage.set_keyspaces([(LOG.keyspace, newest), (OTHER, all)].into());
    for ms in [10, 20, 15] {
        copy(&mut storage, "k", ms);
        cut(&mut storage, ms, &[ms]);
    }
    flood(&mut storage, 21..400);
    assert!(3 < storage.change_range().0);
    assert!(!storage.tree.view().contains(LOG.partition, event("k", 15).id()).unwrap());
    storage
}

/// Found by `life`: copies from another replica entered the log a second time.
#[test]
fn a_copy_of_what_only_the_log_still_has_is_a_duplicate() {
    let disk = SimDisk::new(1);
    let mut storage = with_versions_only_in_the_log(&disk);
    assert_eq!([10, 15].map(|ms| copy(&mut storage, "k", ms)), [Outcome::Duplicate; 2]);
    drop(storage);
    let mut storage = open_with(&disk, small(), LogPolicy::default());
    assert_eq!(copy(&mut storage, "k", 10), Outcome::Duplicate, "after a restart");
    copy(&mut storage, "k", 12);
    assert_eq!(storage.logs.late(LOG), Some(vec![stamp(12)]), "one that it lacks is taken");
}

/// Found by the simulator: the one replica proposed it for ever, and the others refused.
#[test]
fn a_copy_that_only_one_replica_has_not_recognized_is_withdrawn() {
    let disk = SimDisk::new(1);
    // The time for which the proposer keeps request ids has passed.
    let open = || open_with(&disk, Config { request_age_ms: 0, ..small() }, LogPolicy::default());
    drop(keep_versions_only_in_the_log(open()));
    let mut proposer = open();
    copy(&mut proposer, "k", 12);
    copy(&mut proposer, "k", 15);
    assert_eq!(proposer.logs.late(LOG), Some(vec![stamp(12), stamp(15)]));

    let mut voter = with_versions_only_in_the_log(&SimDisk::new(2));
    copy(&mut voter, "k", 15);
    let events = vec![(stamp(12), Marks::LATE), (stamp(15), Marks::LATE)];
    let cut = Cut { up_to: stamp(30), events, conditional: Vec::new() };
    let answer =
        ask(&mut voter, LogRequest::Accept { log: LOG, ballot: ballot(9), number: 4, cut });
    let LogAnswer::Logged(stamps) = answer else { panic!("{answer:?}") };
    ask(&mut proposer, LogRequest::Withdraw { log: LOG, stamps });
    assert_eq!(proposer.logs.late(LOG), Some(vec![stamp(12)]));
}

/// Earlier releases could agree on that.
#[test]
fn a_log_that_has_an_event_twice_is_followed() {
    let mut storage = with_versions_only_in_the_log(&SimDisk::new(1));
    copy(&mut storage, "k", 10);
    let position = LogPosition { cuts: 4, ballot: ballot(1), next: 4, up_to: stamp(30) };
    let end = Some(LogEnd { position, pending: Vec::new() });
    let page = LogPage {
        first: 3,
        events: vec![(event("k", 10), Marks::LATE)],
        end,
        ..LogPage::default()
    };
    ask(&mut storage, LogRequest::CatchUp { log: LOG, page, votes_from: 0 });
    assert_eq!(stamps(&storage), [10, 20, 15, 10]);
}
