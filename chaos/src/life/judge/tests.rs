//! The judge accepts what was promised, and nothing less.

use super::super::Kind;
use super::super::erasing::Erasure;
use super::super::retention::{GRACE_MS, Retention};
use super::*;

/// Holds four of the records below.
const CHANGE_LOG: usize = 4_000;

/// Ten writes of two keys in turn, one a second, each counted as 1,000 bytes.
fn space(kind: Kind) -> Space {
    let record = |number: u8| Record {
        serial: number.into(),
        key: Some(vec![b'a' + number % 2].into()),
        value: Some(vec![number; 899].into()),
        offset: Some(number.into()),
        sent_ms: u64::from(number) * 1_000,
        acked_ms: u64::from(number) * 1_000,
        ..Record::default()
    };
    Space { records: (0..10).map(record).collect(), ..Space::new(kind, 0) }
}

fn events(serials: impl IntoIterator<Item = usize>) -> Vec<Event> {
    entries(serials).into_iter().map(|entry| entry.event).collect()
}

fn entries(serials: impl IntoIterator<Item = usize>) -> Vec<Entry> {
    let records = space(Kind::Orders).records;
    let entry = |serial: usize| {
        let Record { key, value, .. } = records[serial].clone();
        let event = Event { serial: Some(serial), key, value, is_erased: false };
        Entry { offset: serial as u64, stamp: None, is_hidden: false, is_again: false, event }
    };
    serials.into_iter().map(entry).collect()
}

fn accepts(space: &mut Space, entries: &[Entry], now_ms: u64) -> bool {
    learn(space, 0, entries);
    space.apply_retention(now_ms, CHANGE_LOG);
    log(space, 0, Reader::Library, entries, now_ms).is_ok()
}

#[test]
fn a_topic_keeps_any_size_and_a_loss_names_its_offsets() {
    let mut space = space(Kind::Audit);
    assert!(accepts(&mut space, &entries(0..10), 0));
    assert_eq!(
        log(&space, 0, Reader::Kafka, &entries(3..9), 0).unwrap_err().to_string(),
        "partition 0, read by Kafka: 4 of 10 records are lost: offsets [0..=2, 9..=9]; it serves [3..=8]"
    );
}

#[test]
fn a_consumer_must_end_with_the_scan_in_every_partition() {
    let space = space(Kind::Payments);
    let agrees = |partitions: Vec<Vec<Entry>>| {
        let logs: Logs = (0..).zip(partitions).collect();
        sink(&space, &logs, &logs, &events([8, 9])).is_ok()
    };
    assert!(agrees(vec![entries(0..10)]));
    assert!(!agrees(vec![entries(0..9)]));
    let mut stray_delete = entries([8]);
    stray_delete[0].event.value = None;
    assert!(!agrees(vec![entries(0..10), stray_delete]));
    let mut garbled = entries(0..10);
    garbled[9].event.value = Some("other".into());
    assert!(!agrees(vec![garbled]));
}

#[test]
fn a_consumer_lacks_a_key_only_if_the_log_may_have_dropped_its_value() {
    let logs = Logs::from([(0, entries([9]))]);
    let agrees = |kind| {
        let mut space = space(kind);
        space.apply_retention(60_000, CHANGE_LOG);
        sink(&space, &logs, &logs, &events([8, 9])).is_ok()
    };
    assert!(agrees(Kind::Brief));
    assert!(!agrees(Kind::Payments));
    assert!(!agrees(Kind::Prices));
}

#[test]
fn a_consumer_must_get_the_expiries_that_an_earlier_one_got() {
    let mut with_expiry = entries([8, 9, 9]);
    let expiry = &mut with_expiry[2];
    (expiry.offset, expiry.event.serial, expiry.event.value) = (10, None, None);
    let [before, after] = [entries([8, 9]), with_expiry].map(|it| Logs::from([(0, it)]));
    let agrees = |earlier: &Logs, logs: &Logs| {
        sink(&space(Kind::Sessions), earlier, logs, &events([8])).is_ok()
    };
    assert!(agrees(&before, &before) && agrees(&before, &after) && agrees(&after, &after));
    assert!(!agrees(&after, &before));
}

#[test]
fn a_value_may_be_published_again_but_not_after_a_newer_one() {
    let accepts = |log: Vec<Entry>| never_older(&Logs::from([(0, log)])).is_ok();
    assert!(accepts(entries([1, 0, 1, 3])));
    let mut stale = entries([1, 3, 1, 5]);
    assert!(!accepts(stale.clone()));
    stale[2].is_hidden = true;
    assert!(accepts(stale));
}

/// Envelopes of the key `a`, one for each letter. `t` is a tombstone, and `e` creates an erased row.
fn wrapped(letters: &str) -> Envelopes {
    let wrap = |(offset, letter): (u64, char)| {
        let operation = match letter {
            'c' | 'e' => Operation::Create,
            'u' => Operation::Update,
            'r' => Operation::Read,
            'd' => Operation::Delete,
            _ => Operation::Tombstone,
        };
        let mut entry = Entry { offset, ..entries([0]).remove(0) };
        entry.event.is_erased = letter == 'e';
        Envelope { operation, has_before: true, entry }
    };
    Envelopes::from([(0, (0..).zip(letters.chars()).map(wrap).collect())])
}

#[test]
fn envelopes_change_only_rows_that_are_there() {
    let (space, logs) = (space(Kind::Orders), Logs::from([(0, entries(0..10))]));
    for right in ["cuudc", "cdtc", "cru", "ed", "ddc"] {
        assert!(changelog(&space, &logs, &wrapped(right)).is_ok(), "{right}");
    }
    for wrong in ["u", "cc", "cdd", "cdu", "ct", "ec", "du"] {
        assert!(changelog(&space, &logs, &wrapped(wrong)).is_err(), "{wrong}");
    }
    let mut bare = wrapped("cd");
    bare.get_mut(&0).unwrap()[1].has_before = false;
    assert!(changelog(&space, &logs, &bare).is_err());
}

#[test]
fn an_op_is_a_guess_only_if_events_are_missing_or_hidden() {
    let accepts = |space: &Space, log: Vec<Entry>| {
        changelog(space, &Logs::from([(0, log)]), &wrapped("cc")).is_ok()
    };
    let hiding = |offset: usize| {
        let mut log = entries(0..10);
        log[offset].is_hidden = true;
        log
    };
    let mut orders = space(Kind::Orders);
    assert!(accepts(&orders, hiding(2)));
    assert!(!accepts(&orders, hiding(3)), "that is another key");
    assert!(accepts(&orders, entries(1..10)));
    assert!(accepts(&space(Kind::Photos), entries(0..10)));
    orders.apply_retention(0, CHANGE_LOG);
    assert!(accepts(&orders, entries(0..10)));
}

#[test]
fn an_erased_row_stays_only_after_a_restore_to_an_earlier_time() {
    let (mut space, logs) = (space(Kind::Photos), Logs::new());
    space.apply_erasure(Erasure::Key("a".into()));
    assert!(changelog(&space, &logs, &wrapped("e")).is_err());
    space.unannounced.push(Erasure::Key("a".into()));
    assert!(changelog(&space, &logs, &wrapped("e")).is_ok());
}

#[test]
fn kafka_skips_offsets_of_a_topic_only_if_the_library_writes_it_too() {
    let mut space = space(Kind::Payments);
    space.records[9].offset = Some(10);
    let mut fetched = entries(0..10);
    fetched[9].offset = 10;
    assert!(log(&space, 0, Reader::Kafka, &fetched, 0).is_err());
    space.records[8].is_own_write = true;
    assert!(log(&space, 0, Reader::Kafka, &fetched, 0).is_ok());
}

#[test]
fn another_keyspace_keeps_its_newest_bytes_without_holes() {
    let mut space = space(Kind::Orders);
    assert!(accepts(&mut space, &entries(0..10), 0));
    assert!(accepts(&mut space, &entries(6..10), 0));
    assert!(!accepts(&mut space, &entries(7..10), 0));
    assert!(!accepts(&mut space, &entries([4, 6, 7, 8, 9]), 0));
}

#[test]
fn a_short_age_holds_within_a_minute_and_a_longer_one_brings_nothing_back() {
    let mut space = space(Kind::Brief);
    assert!(!accepts(&mut space, &entries(7..10), 9_100));
    assert!(accepts(&mut space, &entries(6..10), 9_100));
    assert!(accepts(&mut space, &entries(0..10), 9_100 + GRACE_MS));
    assert!(!accepts(&mut space, &entries(5..10), 9_101 + GRACE_MS));
    space.retention = Retention::Forever;
    space.restart_grace();
    assert!(accepts(&mut space, &entries(5..10), 9 * GRACE_MS));
}

#[test]
fn a_size_bounds_a_log_from_both_sides() {
    let mut space = Space { retention: Retention::Bytes(2_000), ..space(Kind::Capped) };
    assert!(!accepts(&mut space, &entries(9..10), 0));
    assert!(accepts(&mut space, &entries(8..10), 0));
    assert!(accepts(&mut space, &entries(5..10), 1 + GRACE_MS));
    assert!(!accepts(&mut space, &entries(4..10), 1 + GRACE_MS));
}

#[test]
fn a_repeated_write_takes_room_where_it_is_in_the_log() {
    let mut space = Space { retention: Retention::Bytes(3_000), ..space(Kind::Ledger) };
    let mut all = entries((0..10).chain([0]));
    (all[10].offset, all[10].is_hidden, all[10].is_again) = (10, true, true);
    assert!(accepts(&mut space, &all, 0));
    assert!(accepts(&mut space, &all[8..], 0));
    assert!(!accepts(&mut space, &all[9..], 0));
}

/// The answer to write 0 had the stamp of its hidden repeat, but consumers get its first event.
#[test]
fn by_default_each_event_of_a_repeated_write_goes_by_its_own_stamp() {
    let kept = |change_log_bytes| {
        let mut space = space(Kind::Metrics);
        let mut all = entries((0..10).chain([0]));
        (all[10].offset, all[10].is_hidden, all[10].is_again) = (10, true, true);
        for entry in &mut all {
            entry.stamp = Some(entry.offset.into());
            space.records[entry.event.serial.unwrap()].stamp = entry.offset.into();
        }
        learn(&mut space, 0, &all);
        space.apply_retention(0, change_log_bytes);
        space.records.iter().filter(|it| !it.may_go).map(|it| it.serial).collect::<Vec<_>>()
    };
    assert_eq!(kept(3_000), [8, 9]);
    assert_eq!(kept(11_000), (0..10).collect::<Vec<_>>());
}

#[test]
fn puts_that_went_unread_do_not_count_as_the_newest() {
    let mut space = Space { retention: Retention::Bytes(2_000), ..space(Kind::Ledger) };
    for record in &mut space.records[..6] {
        record.offset = None;
    }
    assert!(!accepts(&mut space, &entries(9..10), 0));
    assert!(accepts(&mut space, &entries(8..10), 1 + GRACE_MS));
    assert_eq!(awaited(&space, 0, &entries(8..10)), 0);
}

#[test]
fn compaction_keeps_the_last_record_of_each_key() {
    for kind in [Kind::Profiles, Kind::Prices] {
        assert!(accepts(&mut space(kind), &entries([2, 8, 9]), 60_000));
        assert!(!accepts(&mut space(kind), &entries([6, 9]), 60_000));
    }
}

#[test]
fn a_trimmed_log_begins_exactly_there() {
    let mut space = space(Kind::Scratch);
    space.trim(0, 5);
    space.restart_grace();
    assert_eq!(
        [4, 5, 6].map(|first| accepts(&mut space, &entries(first..10), 1)),
        [false, true, false]
    );
}

#[test]
fn a_put_is_awaited_and_then_keeps_its_offset_and_its_bytes() {
    let mut space = space(Kind::Ledger);
    (space.records[8].offset, space.records[9].offset) = (None, None);
    assert_eq!(awaited(&space, 0, &entries(0..8)), 2);
    let mut swapped = entries((0..8).chain([9, 8]));
    (swapped[8].offset, swapped[9].offset) = (8, 9);
    assert!(accepts(&mut space, &swapped, 0));
    assert!(!accepts(&mut space, &entries(0..10), 0));
    swapped[0].event.value = Some("other".into());
    assert!(!accepts(&mut space, &swapped, 0));
}

#[test]
fn a_repeated_put_needs_its_mark() {
    let mut doubled = entries((0..10).chain([9]));
    doubled[10].offset = 10;
    assert!(!accepts(&mut space(Kind::Ledger), &doubled, 0));
    doubled[10].is_again = true;
    assert!(accepts(&mut space(Kind::Ledger), &doubled, 0));
}

#[test]
fn a_value_is_the_last_write_until_it_expires() {
    let shows = |kind, serials: &[usize], at_ms| {
        values(&space(kind), &events(serials.to_vec()), at_ms..at_ms).is_ok()
    };
    assert!(shows(Kind::Orders, &[8, 9], 20_000));
    assert!(!shows(Kind::Orders, &[6, 9], 20_000));
    assert!(!shows(Kind::Orders, &[9], 20_000));
    assert!(!shows(Kind::Sessions, &[9], 10_000));
    assert!(!shows(Kind::Sessions, &[9], 20_000));
    assert!(shows(Kind::Sessions, &[], 20_000));
}

#[test]
fn a_history_outlives_the_log_except_in_a_topic() {
    let has = |kind, serials: &[usize]| {
        let mut space = space(kind);
        space.apply_retention(20_000, CHANGE_LOG);
        let writes = space.histories().into_values().next().unwrap();
        history(&space, &writes, &events(serials.to_vec())).is_ok()
    };
    assert!(has(Kind::Orders, &[0, 2, 4, 6, 8]));
    assert!(!has(Kind::Orders, &[2, 4, 6, 8]));
    assert!(!has(Kind::Orders, &[0, 4, 2, 6, 8]));
    assert!(!has(Kind::Payments, &[8]));
    assert!(has(Kind::Brief, &[8]) && has(Kind::Photos, &[8]));
    assert!(!has(Kind::Brief, &[]) && !has(Kind::Photos, &[6]));
}

#[test]
fn disks_hold_little_more_than_the_model() {
    assert_eq!(space(Kind::Audit).kept_bytes(), 10_000);
    assert_eq!(space(Kind::Ledger).kept_bytes(), 20_000);
    assert!(disks(&[40 << 20; 3], 20 << 20, 2 << 20).is_ok());
    assert!(disks(&[40 << 20; 3], 10 << 20, 2 << 20).is_err());
}

#[test]
fn an_erasure_leaves_marked_deletes_at_the_offsets_of_its_key_alone() {
    let redacted = |step| {
        let mut all = entries(0..10);
        for Entry { event, .. } in all.iter_mut().step_by(step) {
            (event.serial, event.value, event.is_erased) = (None, None, true);
        }
        all
    };
    let mut space = space(Kind::Audit);
    assert!(!accepts(&mut space, &redacted(2), 0));
    space.apply_erasure(Erasure::Key("a".into()));
    assert!(accepts(&mut space, &redacted(2), 0));
    for wrong in [&redacted(1), &redacted(4), &redacted(2)[1..]] {
        assert!(!accepts(&mut space, wrong, 0));
    }
}

/// Hands out these offsets in turn, and acknowledges each one except `unfinished`.
fn takes(space: &mut Space, offsets: &[usize], unfinished: Option<u64>) -> bool {
    entries(offsets.iter().copied()).iter().all(|job| {
        let is_right = hand_out(space, 0, job.event.key.as_ref().unwrap(), job).is_ok();
        if Some(job.offset) != unfinished {
            space.jobs.fates.insert((0, job.offset), Fate::Done);
        }
        is_right
    })
}

#[test]
fn a_job_comes_in_the_order_of_its_key_and_until_it_is_acknowledged() {
    let accepts = |offsets, unfinished| takes(&mut space(Kind::Ledger), offsets, unfinished);
    assert!(accepts(&[1, 0, 2, 3], None) && accepts(&[0, 1, 3, 0], Some(0)));
    assert!(!accepts(&[0, 0], None) && !accepts(&[2, 0], None) && !accepts(&[0, 2], Some(0)));
}

#[test]
fn a_job_is_skipped_only_if_retention_could_take_it_and_it_is_counted() {
    let mut space = space(Kind::Orders);
    assert!(takes(&mut space, &[1, 2, 3, 4, 5, 6, 7, 8, 9], None));
    assert!(finished(&space, 0, &[], 1).is_err());
    space.apply_retention(10_000, CHANGE_LOG);
    assert!(finished(&space, 0, &[], 1).is_ok() && finished(&space, 0, &[], 0).is_err());
}

#[test]
fn a_repeat_is_a_job_unless_it_is_hidden() {
    let repeat =
        |is_hidden| Entry { offset: 10, is_again: true, is_hidden, ..entries([9]).remove(0) };
    let hands_out = |space: &mut Space, job: Entry| {
        let is_right = hand_out(space, 0, job.event.key.as_ref().unwrap(), &job).is_ok();
        space.jobs.fates.insert((0, job.offset), Fate::Done);
        is_right
    };
    let mut space = space(Kind::Ledger);
    assert!(takes(&mut space, &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9], None));
    assert!(finished(&space, 0, &[repeat(true)], 0).is_ok());
    assert!(finished(&space, 0, &[repeat(false)], 0).is_err());
    assert!(!hands_out(&mut space.clone(), repeat(true)) && hands_out(&mut space, repeat(false)));
    assert!(finished(&space, 0, &[repeat(false)], 0).is_ok());
}

#[test]
fn the_dead_letters_are_the_jobs_that_were_given_up() {
    let accepts = |fate, is_listed: bool| {
        let mut space = space(Kind::Ledger);
        space.jobs.fates.insert((0, 3), fate);
        let letters = is_listed.then_some(((0, 3), events([3]).pop())).into_iter().collect();
        dead_letters(&mut space, &letters).is_ok()
    };
    assert!(accepts(Fate::Dead, true) && !accepts(Fate::Dead, false) && !accepts(Fate::Done, true));
    assert!(accepts(Fate::PerhapsDead, true) && accepts(Fate::PerhapsDead, false));
}

#[test]
fn a_write_of_which_only_a_hidden_repeat_is_left_counts_before_the_start_of_the_log() {
    let may_go = |limit| {
        let mut space = Space { retention: Retention::Bytes(limit), ..space(Kind::Photos) };
        space.records[9].offset = None;
        let mut log = entries(7..10);
        (log[2].is_hidden, log[2].is_again) = (true, true);
        learn(&mut space, 0, &log);
        space.apply_retention(10_000, CHANGE_LOG);
        space.records[9].may_go
    };
    assert!(may_go(3_500) && !may_go(5_000));
}
