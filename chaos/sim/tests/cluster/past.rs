//! G29: reads of a past time and erasures show no part of a transaction.

use starling_clock::Stamp;
use starling_sim::Script;
use starling_wire::codec::Blob;
use starling_wire::{
    Action, Cursor, EraseRequest, EraseResponse, ErrorCode, KeyspaceSettings, Level, NewEvent,
    PastScan, Request, Response, ScanOrder, StepOperation, StepOutcome, WireAttributes,
};

use crate::support::{code, settings, write, written};
use crate::transactions::{BOOKS, add_one, bank, in_both, settle, step};

const QUORUM: Option<Level> = Some(Level::Quorum);

fn get_at(world: &mut Script, keyspace: &str, key: &[u8], at: Option<Stamp>) -> Option<Blob> {
    let key = key.to_vec().into();
    let get =
        Request::Get { keyspace: keyspace.into(), key, at: at.map(Into::into), level: QUORUM };
    match world.ask(2, get) {
        Response::Value { version } => {
            version.filter(|it| it.action == Action::Put).map(|it| it.payload)
        }
        other => panic!("{other:?}"),
    }
}

fn scan_at(keyspace: &str, at: Stamp, order: ScanOrder, limit: u32) -> Request {
    let scan = PastScan {
        at: at.into(),
        prefix: Blob::default(),
        order,
        limit,
        deletes: false,
        level: QUORUM,
    };
    Request::ScanAt { keyspace: keyspace.into(), scan }
}

/// The keys and values of all pages, in the order of the keys.
fn rows_at(world: &mut Script, at: Stamp, is_by_key: bool, limit: u32) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut cursor: Option<Cursor> = None;
    loop {
        let order = if is_by_key {
            let from = cursor.and_then(|it| it.after).map(|key| [&key[..], &[0]].concat());
            ScanOrder::ByKey {
                from: from.unwrap_or_default().into(),
                before: None,
                descending: false,
            }
        } else {
            ScanOrder::ByPartition(cursor)
        };
        let answer = world.ask(2, scan_at("default", at, order, limit));
        let Response::Page { rows: page, cursor: next } = answer else { panic!("{answer:?}") };
        rows.extend(page.iter().map(|row| (row.key.to_vec(), row.version.payload.to_vec())));
        cursor = next;
        if cursor.is_none() {
            assert!(!is_by_key || rows.is_sorted());
            rows.sort();
            return rows;
        }
    }
}

#[test]
fn gets_at_the_stamp_of_any_event_show_all_of_its_transaction() {
    let mut world = bank(1);
    let within_one_log = [(BOOKS[0], b"a"), (BOOKS[0], b"b")];
    for keys in [BOOKS.map(|it| (it, b"k")), within_one_log] {
        let steps = keys.iter().map(|(keyspace, key)| step(keyspace, *key, add_one()));
        let request = Request::Transaction { steps: steps.collect() };
        let mut stamps = Vec::new();
        for _ in 0..3 {
            let header = world.header(5_000);
            stamps.extend(
                settle(&mut world, 1, header, &request).iter().filter_map(StepOutcome::stamp),
            );
        }
        for at in stamps {
            let [one, other] =
                keys.map(|(keyspace, key)| get_at(&mut world, keyspace, key, Some(at.0)));
            assert!(one.is_some() && one == other, "{one:?} and {other:?} at {at:?}");
        }
    }
}

#[test]
fn a_scan_at_a_past_time_has_the_keys_of_that_time_whatever_has_happened_since() {
    let mut world = Script::new(1, 3);
    let mut put =
        |key: u8, value| written(world.ask(1, write("default", &[key], value, Level::All)));
    let at = (0..120).map(|key| put(key, Some(b"old"))).last().unwrap().0;
    for key in 40..160 {
        put(key, (key % 3 != 0).then_some(b"new"));
    }
    // A page then runs out of time before it has read all keys that have changed.
    world.set_round_trip_ms(60);
    let expected: Vec<_> = (0..120).map(|key| (vec![key], b"old".to_vec())).collect();
    for (is_by_key, limit) in [(false, 1_000), (false, 7), (true, 1_000), (true, 50)] {
        assert_eq!(rows_at(&mut world, at, is_by_key, limit), expected, "{is_by_key} {limit}");
    }
}

#[test]
fn a_scan_of_a_time_that_has_not_come_is_refused() {
    let mut world = bank(1);
    let answer = world.ask(1, scan_at(BOOKS[0], Stamp::MAX, ScanOrder::ByPartition(None), 10));
    assert_eq!(code(answer), ErrorCode::OutOfBounds);
}

#[test]
fn a_past_time_can_be_read_below_a_majority() {
    let mut world = bank(1);
    let header = world.header(5_000);
    let at = settle(&mut world, 1, header, &in_both(&add_one()))[0].stamp();
    world.run_ms(200);
    world.crash(2);
    world.crash(3);
    let get = Request::Get {
        keyspace: BOOKS[0].into(),
        key: b"k".to_vec().into(),
        at,
        level: Some(Level::One),
    };
    assert!(matches!(world.ask(1, get), Response::Value { version: Some(_) }));
}

/// The key under the prefix gets its first value, so no scan of the erasing client finds it.
#[test]
fn an_erasure_by_prefix_leaves_a_transaction_whole_that_it_finds_in_its_locks() {
    let put = NewEvent {
        action: Action::Put,
        attributes: WireAttributes::default(),
        payload: b"v".to_vec().into(),
    };
    let mut tried = 0;
    for after_ms in (0..60).step_by(5) {
        let mut world = bank(after_ms);
        let settings = KeyspaceSettings { conditional_only: true, ..settings("people", 3) };
        world.ask(1, Request::KeyspaceCreate { settings });
        let steps = [("people", b"ada/1"), (BOOKS[0], b"ada/1")].map(|(keyspace, key)| {
            step(keyspace, key, StepOperation::Write(vec![put.clone()].into()))
        });
        let pending = world.send(
            1,
            world.header(5_000),
            Request::Transaction { steps: steps.to_vec().into() },
        );
        world.run_ms(after_ms);
        let request =
            EraseRequest::Prefix { prefix: b"ada/".to_vec().into(), before: Stamp::MAX.into() };
        let erased = world.ask(2, Request::Erase { keyspace: "people".into(), request });
        let Response::Erase(EraseResponse::Erased(before)) = erased else { panic!("{erased:?}") };
        let Response::Transacted { steps } = world.wait(pending) else { panic!("no success") };
        let stamp = steps[0].stamp().unwrap_or_else(|| panic!("{after_ms}: {steps:?}"));
        let value = get_at(&mut world, "people", b"ada/1", None);
        assert_eq!(value.is_some(), before.0 < stamp.0, "{after_ms}");
        tried += usize::from(value.is_some());
    }
    assert!(tried > 0);
}
