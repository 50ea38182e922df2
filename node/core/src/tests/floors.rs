//! Tombstone floors, on a node that is the only home replica.

use starling_storage::Action;
use starling_wire::{Request, Response};

use super::rig::{Rig, blob, put};
use crate::base::limits::Limits;
use crate::local::storage::{StorageAnswer, StorageRequest};

/// Scans everything; returns how many events the replica sent, and how many rows the client got.
fn scan(rig: &mut Rig, deletes: bool) -> (usize, usize) {
    let (keyspace, prefix) = ("default".into(), blob(""));
    rig.hold = true;
    let scan = Request::Scan { keyspace, prefix, cursor: None, limit: 1000, deletes, level: None };
    let id = rig.send(rig.header(), scan);
    let mut held = rig.held.iter().map(|(_, request)| request.clone());
    let request = held.find(|request| matches!(request, StorageRequest::Scan { .. })).unwrap();
    let StorageAnswer::Scanned { events, .. } = rig.reader.execute(request) else {
        panic!("fails")
    };
    rig.hold = false;
    rig.run();
    let Some(Response::Page { rows, .. }) = rig.answer(id) else { panic!("no page") };
    (events.len(), rows.len())
}

/// A node with 100 deleted keys and a live one.
fn with_deletes() -> Rig {
    let mut rig = Rig::new(1, Limits::default());
    for key in 0..100 {
        let mut delete = put(&key.to_string(), "");
        if let Request::Write { action, .. } = &mut delete {
            *action = Action::Delete;
        }
        rig.ask(delete);
    }
    rig.ask(put("live", "v"));
    rig.publish();
    rig.pass(5000);
    rig
}

#[test]
fn deletes_that_slow_a_scan_are_out_of_its_way_within_seconds() {
    let mut rig = with_deletes();
    assert_eq!(scan(&mut rig, false), (101, 1), "nothing has hurried the floor so far");
    rig.pass(2000);
    scan(&mut rig, false);
    rig.pass(2000);
    assert_eq!(scan(&mut rig, false), (1, 1));
    assert_eq!(scan(&mut rig, true), (101, 101), "a scan for deletes still gets them");
}

#[test]
fn a_scan_in_key_order_hurries_the_floors_of_all_its_partitions() {
    let mut rig = with_deletes();
    for _ in 0..2 {
        rig.ask(Request::Range {
            keyspace: "default".into(),
            prefix: blob(""),
            from: blob(""),
            before: None,
            descending: false,
            limit: 1000,
            deletes: false,
            level: None,
        });
        rig.pass(2000);
    }
    assert_eq!(scan(&mut rig, false), (1, 1));
}
