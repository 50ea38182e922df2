//! The end of a log, and the events that are in no cut yet.

use starling_clock::NodeId;
use starling_storage::{
    Ballot, Config, Cut, Event, LogAnswer, LogId, LogRequest, SimDisk, Storage, Sync,
};

use crate::support::*;

/// Nobody could fetch it, so a cut with it would never be decided.
#[test]
fn a_late_event_that_the_change_log_has_dropped_is_no_longer_reported() {
    let (log, ballot) =
        (LogId { keyspace: KEYSPACE, partition: 2 }, Ballot { round: 1, node: NodeId(1) });
    let config = Config { change_bytes_max: 4 << 10, ..config() };
    let mut storage = open_with(&SimDisk::new(1), config).unwrap();
    let cut = Cut { up_to: stamp(500), ..Cut::default() };
    let accept = LogRequest::Accept { log, ballot, number: 1, cut };
    storage
        .serve_logs(&[accept, LogRequest::Decide { log, number: 1, ballot }], 0, |_| {})
        .unwrap();
    let late = Event { partition: 2, ..event(b"late", 400, b"v") };
    storage.commit(vec![copy(&late)], Sync::Now, 1).unwrap();
    let pending = |storage: &mut Storage| {
        let asked =
            storage.serve_logs(&[LogRequest::Survey, LogRequest::Report { log }], 0, |_| {});
        let Some(LogAnswer::Report(report)) = asked.unwrap().pop() else { panic!("a report") };
        report.pending
    };
    assert_eq!(pending(&mut storage), [late.stamp]);
    for round in 0..10 {
        fill(&mut storage, round * 200, 200);
        work_all(&mut storage, 1);
    }
    assert!(1 < storage.change_range().0);
    assert_eq!(pending(&mut storage), []);
}

#[test]
fn only_the_short_end_of_a_log_is_read_without_waiting() {
    let (log, ballot) =
        (LogId { keyspace: KEYSPACE, partition: 1 }, Ballot { round: 1, node: NodeId(1) });
    let mut storage = open_with(&SimDisk::new(1), Config::default()).unwrap();
    for number in 1..=50 {
        let new = event(b"key", 100 + number, &vec![7; if number == 30 { 100_000 } else { 10 }]);
        storage.commit(vec![apply(&new)], Sync::Now, 1).unwrap();
        let events = vec![(new.stamp, starling_storage::Marks::NONE)];
        let cut = Cut { up_to: new.stamp, events, conditional: Vec::new() };
        let accept = LogRequest::Accept { log, ballot, number, cut };
        storage
            .serve_logs(&[accept, LogRequest::Decide { log, number, ballot }], 0, |_| {})
            .unwrap();
    }
    let view = storage.view();
    for from in 0..=50 {
        let read = view.log(log, from, 100, 1 << 20).unwrap();
        assert_eq!(view.log_cached(log, from, 100, 1 << 20).ok(), (30 <= from).then_some(read));
    }
    assert!(view.log_cached(log, 40, 5, 1 << 20).is_err());
    assert!(view.log_cached(log, 60, 5, 1 << 20).is_err());
}
