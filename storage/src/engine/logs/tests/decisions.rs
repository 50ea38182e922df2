//! A decision applies the events of ordered writes from the replica's vote.

use super::*;

fn cut_with(event: &Event) -> Cut {
    let events = vec![(event.stamp, Marks::NONE)];
    Cut { up_to: event.stamp, events, conditional: vec![event.clone()] }
}

fn accept_and_decide(event: &Event, round: u64) -> LogRequest {
    let (log, cut) = (event.log(), cut_with(event));
    LogRequest::AcceptAndDecide {
        log,
        ballot: ballot(round),
        number: 1,
        cut,
        has_predecessor: false,
    }
}

fn is_readable(storage: &Storage, event: &Event) -> bool {
    let found = storage.view().get(event.partition, event.keyspace, &event.key, Stamp::MAX);
    found.unwrap().as_ref() == Some(event)
}

fn is_logged(storage: &Storage, event: &Event) -> bool {
    let logged = storage.view().log(event.log(), 0, 9, usize::MAX).unwrap().events;
    logged.iter().map(|it| &it.change.event).eq([event])
}

fn lose_power(disk: &SimDisk, storage: Storage) -> Storage {
    disk.crash();
    drop(storage);
    disk.restart(CrashMode::LoseUnsynced);
    open(disk)
}

#[test]
fn deciding_votes_on_several_logs_share_one_sync_that_outlasts_a_power_cut() {
    let disk = SimDisk::new(1);
    let mut storage = open(&disk);
    let events = [3, 4, 5].map(|partition| Event { partition, ..event("key", partition.into()) });
    let requests = events.each_ref().map(|event| accept_and_decide(event, 1));
    let syncs = disk.syncs();
    let answers = storage.serve_logs(&requests, 0, |_| {}).unwrap();
    assert!(answers.iter().all(|it| matches!(it, LogAnswer::Decided(at) if at.cuts == 1)));
    assert!(!storage.owes_sync());
    assert_eq!(disk.syncs() - syncs, 1);
    assert!(events.iter().all(|event| is_logged(&storage, event)));
    let storage = lose_power(&disk, storage);
    assert!(events.iter().all(|event| is_readable(&storage, event)));
}

#[test]
fn readers_get_a_view_of_the_events_before_the_cut_enters_the_log() {
    let (mut storage, written) = (open(&SimDisk::new(1)), event("key", 10));
    let mut seen = Vec::new();
    let look = |it: &Storage| seen.push((is_readable(it, &written), is_logged(it, &written)));
    storage.serve_logs(&[accept_and_decide(&written, 1)], 0, look).unwrap();
    assert_eq!(seen, [(true, false)]);
}

#[test]
fn a_refused_vote_applies_nothing() {
    let (mut storage, written) = (open(&SimDisk::new(1)), event("key", 10));
    join(&mut storage, 2);
    assert_eq!(ask(&mut storage, accept_and_decide(&written, 1)), LogAnswer::Newer(ballot(2)));
    let of_new_disk = LogRequest::AcceptAndDecide {
        log: LOG,
        ballot: ballot(2),
        number: 1,
        cut: cut_with(&written),
        has_predecessor: true,
    };
    assert_eq!(ask(&mut storage, of_new_disk), LogAnswer::At(LogPosition::default()));
    assert!(!is_readable(&storage, &written));
}

#[test]
fn a_vote_shows_nothing_until_its_own_ballot_is_decided_even_after_a_restart() {
    let (disk, written) = (SimDisk::new(1), event("key", 10));
    let mut storage = open(&disk);
    let cut = cut_with(&written);
    ask(&mut storage, LogRequest::Accept { log: LOG, ballot: ballot(1), number: 1, cut });
    let mut storage = lose_power(&disk, storage);
    assert_eq!(storage.recovered_stamp(), written.stamp);
    ask(&mut storage, LogRequest::Decide { log: LOG, number: 1, ballot: ballot(2) });
    assert!(!is_readable(&storage, &written));
    ask(&mut storage, LogRequest::Decide { log: LOG, number: 1, ballot: ballot(1) });
    assert!(is_readable(&storage, &written) && is_logged(&storage, &written));
}

#[test]
fn a_full_disk_keeps_the_vote_and_decides_once_there_is_room() {
    let (disk, written) = (SimDisk::new(1), event("key", 10));
    drop(open(&disk));
    // Without its whole reserve, storage takes votes but no events.
    disk.set_capacity(Some(disk.used() + (32 << 10)));
    let identity = Identity { cluster: "test".to_owned(), node: NodeId(1), disk: DiskId(9) };
    let config = Config { reserve_bytes: 128 << 10, ..Config::default() };
    let mut storage = Storage::open(Arc::new(disk.clone()), config, identity).unwrap();
    assert_eq!(ask(&mut storage, accept_and_decide(&written, 1)), LogAnswer::Accepted);
    assert!(!is_readable(&storage, &written));
    disk.set_capacity(None);
    while storage.work(1).unwrap() == crate::Progress::Did {}
    ask(&mut storage, LogRequest::Decide { log: LOG, number: 1, ballot: ballot(1) });
    assert!(is_logged(&storage, &written));
}
