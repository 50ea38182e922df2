//! Imports that keep stamps, on a node that is the only home replica.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::Marks;
use starling_wire::codec::WireAttributes;
use starling_wire::{
    Action, ErrorCode, ImportRequest, KeyspaceSettings, LogFrom, LogRequest, Request, RequestId,
    Response, Row, Version,
};

use super::logs::{batches, items, request};
use super::rig::{Rig, START_MS, blob, code_of};
use crate::base::limits::Limits;
use crate::{Input, SubscriptionId};

const SOURCE: u64 = 7;
const BEGIN: ImportRequest = ImportRequest::Begin { source: SOURCE };
const END: ImportRequest = ImportRequest::End { source: SOURCE };

/// A node whose tombstone floors follow the time closely, with the empty keyspace `orders`.
fn rig() -> Rig {
    let limits = Limits { floor_interval_ms: Some(1000), floor_age_ms: 1000, ..Limits::default() };
    let mut rig = Rig::new(1, limits);
    let name = "orders".into();
    let settings = KeyspaceSettings { name, partitions: 1, ..KeyspaceSettings::default() };
    rig.ask(Request::KeyspaceCreate { settings });
    raise_floors(&mut rig);
    rig
}

fn raise_floors(rig: &mut Rig) {
    for _ in 0..50 {
        rig.publish();
        rig.pass(100);
    }
    assert!(!rig.writer.storage().tombstone_floors().is_empty());
}

fn id(rig: &Rig) -> u64 {
    rig.core.keyspaces().get("orders").unwrap().id.0
}

fn step(rig: &mut Rig, request: ImportRequest) -> Response {
    let id = id(rig);
    rig.ask(Request::Import { keyspace: "orders".into(), id, request })
}

/// An event of one of two keys; every third is a delete.
fn row(ms: u64) -> Row {
    let version = Version {
        stamp: Stamp::new(HybridTime::new(ms, 0), NodeId(9)).into(),
        request: RequestId { client: 5, sequence: ms },
        action: if ms.is_multiple_of(3) { Action::Delete } else { Action::Put },
        attributes: WireAttributes::default(),
        payload: blob(""),
    };
    Row { key: blob(&(ms % 2).to_string()), version }
}

fn write(rig: &mut Rig, times: impl IntoIterator<Item = u64>) -> Response {
    step(
        rig,
        ImportRequest::Events { source: SOURCE, events: times.into_iter().map(row).collect() },
    )
}

fn log(rig: &mut Rig) -> Vec<(Row, Marks)> {
    let (keyspace, subscription) = (id(rig), SubscriptionId(1));
    let request = request(rig, &[(0, LogFrom::Earliest)], false);
    let request = LogRequest { keyspace, hidden: true, ..request };
    rig.input(Input::SubscribeLogs { subscription, request });
    let mut read = Vec::new();
    for _ in 0..100 {
        rig.pass(10);
        read.extend(items(rig, subscription));
    }
    let events = batches(&read).into_iter().flat_map(|batch| batch.events.0.clone());
    events.map(|it| (Row { key: it.key, version: it.version }, it.marks.0)).collect()
}

#[test]
fn events_below_the_tombstone_floor_enter_the_log_in_order_across_a_restart() {
    let mut rig = rig();
    step(&mut rig, BEGIN);
    assert!(matches!(write(&mut rig, 1..=10), Response::Import { .. }));
    raise_floors(&mut rig);
    // These are still pending when the node dies.
    write(&mut rig, 11..=20);
    let mut rig = rig.restart();
    raise_floors(&mut rig);
    step(&mut rig, BEGIN);
    write(&mut rig, 5..=12);
    write(&mut rig, 21..=30);
    raise_floors(&mut rig);
    step(&mut rig, END);
    let expected: Vec<_> = (1..=30).map(|ms| (row(ms), Marks::NONE)).collect();
    assert_eq!(log(&mut rig), expected);
}

#[test]
fn floors_hold_for_the_keyspace_once_they_have_passed_the_end_of_its_import() {
    let deletes_in_the_way = |rig: &mut Rig| {
        let query = crate::peer::ReadQuery::Scan {
            first: 0,
            last: 15,
            step: 1,
            keyspace: id(rig),
            prefix: blob(""),
            after: None,
            rows: 10,
            all_deletes: false,
        };
        let request =
            crate::local::replica::storage_request(&query, |_, _| None, |_| None).unwrap();
        match rig.reader.execute(request) {
            crate::local::storage::StorageAnswer::Scanned { events, .. } => events.len(),
            other => panic!("{other:?}"),
        }
    };
    let mut rig = rig();
    step(&mut rig, BEGIN);
    write(&mut rig, [3]);
    raise_floors(&mut rig);
    step(&mut rig, END);
    assert_eq!(deletes_in_the_way(&mut rig), 1, "no round has seen the whole import");
    raise_floors(&mut rig);
    assert_eq!(deletes_in_the_way(&mut rig), 0);
}

#[test]
fn a_bad_batch_leaves_nothing() {
    let mut rig = rig();
    assert_eq!(code_of(write(&mut rig, [1])), ErrorCode::OutOfBounds, "before the beginning");
    step(&mut rig, BEGIN);
    let other = ImportRequest::Events { source: SOURCE + 1, events: vec![row(1)].into() };
    assert_eq!(code_of(step(&mut rig, other)), ErrorCode::OutOfBounds);
    for (times, code) in [
        (vec![], ErrorCode::OutOfBounds),
        (vec![0, 1], ErrorCode::OutOfBounds),
        (vec![1, START_MS + 60_000], ErrorCode::OutOfBounds),
        (vec![2, 1], ErrorCode::Malformed),
        (vec![2, 2], ErrorCode::Malformed),
    ] {
        assert_eq!(code_of(write(&mut rig, times.clone())), code, "{times:?}");
    }
    step(&mut rig, END);
    assert_eq!(code_of(write(&mut rig, [1])), ErrorCode::OutOfBounds, "after the end");
    assert_eq!(log(&mut rig), []);
}
