//! Cuts that are drafted and offered.

use super::*;

/// A replica with one cut, up to stamp 5, that ballot 1 has decided.
fn led(disk: &SimDisk) -> Storage {
    let mut storage = open(disk);
    cut(&mut storage, 5, &[]);
    storage
}

fn draft(storage: &mut Storage, writes: Vec<StampedWrite>) -> LogAnswer {
    let (log, ballot, up_to_max) = (LOG, ballot(1), stamp(50));
    ask(storage, LogRequest::Draft { log, ballot, number: 2, up_to_max, writes, compared: true })
}

fn offer(events: &[u64], judged_by: Option<u64>, has_predecessor: bool) -> LogRequest {
    let up_to = stamp(*events.last().unwrap());
    let events = events.iter().map(|ms| (stamp(*ms), Marks::NONE)).collect();
    let newest = judged_by.map(|ms| (Bytes::from_static(b"judged"), Some(stamp(ms))));
    LogRequest::Offer {
        log: LOG,
        ballot: ballot(1),
        number: 2,
        cut: Cut { up_to, events, ..Cut::default() },
        newest: newest.into_iter().collect(),
        has_predecessor,
    }
}

#[test]
fn a_draft_closes_its_log_alone_and_is_no_vote() {
    let mut storage = led(&SimDisk::new(1));
    assert_eq!(draft(&mut storage, Vec::new()), LogAnswer::Drafted(None));
    put(&mut storage, "a", 20);
    put(&mut storage, "later", 60);
    let write = conditional(event("a", 30), Expected::Absent);
    let LogAnswer::Drafted(Some(made)) = draft(&mut storage, vec![write]) else { panic!() };
    assert_eq!(
        (made.cut.up_to, &made.cut.events[..]),
        (stamp(30), &[(stamp(20), Marks::NONE)][..])
    );
    assert_eq!(made.outcomes, [ConditionOutcome::Conflict(Some(stamp(20)))]);
    assert_eq!(made.newest, [(Bytes::from_static(b"a"), Some(stamp(20)))]);
    assert_eq!(put(&mut storage, "b", 25), Outcome::Closed { closed: stamp(30) });
    let elsewhere = Event { partition: LOG.partition + 1, ..event("b", 25) };
    assert!(matches!(apply(&mut storage, Mode::Direct, &elsewhere), Outcome::Applied { .. }));
    assert_eq!(join(&mut storage, 1).accepted, None);
}

#[test]
fn there_is_no_draft_with_a_late_event_or_in_another_ballot() {
    let mut storage = led(&SimDisk::new(1));
    copy(&mut storage, "late", 3);
    assert!(matches!(draft(&mut storage, Vec::new()), LogAnswer::At(_)));
    let mut storage = led(&SimDisk::new(1));
    put(&mut storage, "a", 20);
    join(&mut storage, 2);
    assert!(matches!(draft(&mut storage, Vec::new()), LogAnswer::At(_)));
}

#[test]
fn an_offer_is_declined_by_a_replica_that_knows_more_or_may_not_vote() {
    let mut storage = led(&SimDisk::new(1));
    for (key, ms) in [("a", 10), ("b", 20), ("judged", 40)] {
        put(&mut storage, key, ms);
    }
    for declined in
        [offer(&[20], None, false), offer(&[10], Some(4), false), offer(&[10], None, true)]
    {
        assert!(matches!(ask(&mut storage, declined), LogAnswer::At(_)));
    }
    assert!(matches!(put(&mut storage, "c", 8), Outcome::Applied { .. }), "nothing was closed");
    assert_eq!(ask(&mut storage, offer(&[8, 10, 20], Some(40), false)), LogAnswer::Accepted);
    assert_eq!(put(&mut storage, "d", 15), Outcome::Closed { closed: stamp(20) });
}

#[test]
fn a_decision_that_comes_with_its_vote_shows_only_what_is_on_disk() {
    let mut storage = led(&SimDisk::new(1));
    let write =
        Write::Apply { event: event("a", 10), provenance: Provenance::Write, mode: Mode::Direct };
    storage.commit(vec![write], Sync::Later, 1).unwrap();
    let decide = LogRequest::Decide { log: LOG, number: 2, ballot: ballot(1) };
    storage.serve_logs(&[offer(&[10], None, false), decide], 0, |_| {}).unwrap();
    assert!(!storage.owes_sync());
    assert_eq!(log(&storage), [(0, 10, Marks::NONE)]);
}
