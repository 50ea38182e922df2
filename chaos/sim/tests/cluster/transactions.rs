//! G29: transactions.

use starling_sim::Script;
use starling_wire::{
    Action, ErrorCode, Header, KeyspaceSettings, Level, NewEvent, Operator, Request, Response,
    StepCondition, StepOperation, StepOutcome, TransactionStep, UpdateRequest, UpdateStep,
    WireAttributes,
};

use crate::support::{code, settings};

pub(crate) const BOOKS: [&str; 2] = ["debits", "credits"];

/// Three nodes 10 ms apart, with two keyspaces of one log each.
pub(crate) fn bank(seed: u64) -> Script {
    let mut world = Script::new(seed, 3);
    for name in BOOKS {
        let settings =
            KeyspaceSettings { conditional_only: true, partitions: 1, ..settings(name, 3) };
        world.ask(1, Request::KeyspaceCreate { settings });
    }
    // The first transaction creates the keyspace of the statuses.
    assert!(matches!(world.ask(1, in_both(&add_one())), Response::Transacted { .. }));
    world.run_ms(500);
    world.set_round_trip_ms(10);
    world
}

fn increment() -> UpdateRequest {
    let step =
        UpdateStep { operator: Operator::Add, field: "n".into(), operand: b"1".to_vec().into() };
    UpdateRequest { steps: vec![step].into(), attributes: WireAttributes::default(), version: None }
}

pub(crate) fn add_one() -> StepOperation {
    StepOperation::Update(increment())
}

pub(crate) fn step(keyspace: &str, key: &[u8], operation: StepOperation) -> TransactionStep {
    let (keyspace, key) = (keyspace.into(), key.to_vec().into());
    TransactionStep { keyspace, key, condition: StepCondition::Any, operation }
}

pub(crate) fn in_both(operation: &StepOperation) -> Request {
    Request::Transaction {
        steps: BOOKS.iter().map(|it| step(it, b"k", operation.clone())).collect(),
    }
}

/// Repeats a transaction, as clients do, until it has happened.
pub(crate) fn settle(
    world: &mut Script,
    id: u64,
    mut header: Header,
    request: &Request,
) -> Vec<StepOutcome> {
    loop {
        let pending = world.send(id, header, request.clone());
        match world.wait(pending) {
            Response::Transacted { steps } => return steps.0,
            Response::Error(_) if header.attempt < 60 => world.run_ms(50),
            other => panic!("{other:?}"),
        }
        header.attempt += 1;
    }
}

/// The counts of both keyspaces at one moment.
pub(crate) fn snapshot(world: &mut Script, id: u64) -> Vec<String> {
    let steps = settle(world, id, world.header(10_000), &in_both(&StepOperation::Read));
    let value = |outcome: &StepOutcome| match outcome {
        StepOutcome::Read(Some(version)) => String::from_utf8_lossy(&version.payload).into_owned(),
        other => panic!("{other:?}"),
    };
    steps.iter().map(value).collect()
}

pub(crate) fn counts(count: usize) -> Vec<String> {
    vec![format!(r#"{{"n":{count}}}"#); 2]
}

#[test]
fn a_coordinator_that_dies_at_any_moment_leaves_all_or_nothing_and_soon_frees_its_keys() {
    let mut outcomes = [0; 2];
    for after_ms in (0..150).step_by(6) {
        let mut world = bank(after_ms);
        let (victim, header) = (after_ms / 6 % 3 + 1, world.header(5_000));
        let survivor = victim % 3 + 1;
        world.send(victim, header, in_both(&add_one()));
        world.run_ms(after_ms);
        world.crash(victim);
        let crashed_us = world.now_us();
        let seen = snapshot(&mut world, survivor);
        let waited_ms = (world.now_us() - crashed_us) / 1_000;
        assert!(waited_ms < 3_000, "{after_ms}: the keys were held up for {waited_ms} ms");
        assert!(seen == counts(1) || seen == counts(2), "{after_ms}: {seen:?}");
        outcomes[usize::from(seen == counts(2))] += 1;

        settle(&mut world, survivor, Header { attempt: 1, ..header }, &in_both(&add_one()));
        assert_eq!(snapshot(&mut world, survivor), counts(2), "{after_ms}");
    }
    assert!(!outcomes.contains(&0), "{outcomes:?} transactions were undone and done");
}

#[test]
fn transactions_that_name_their_keys_in_opposite_orders_all_commit() {
    let mut world = bank(1);
    let send = |number: u64| {
        let mut steps = BOOKS.map(|it| step(it, b"k", add_one())).to_vec();
        steps.rotate_left(usize::from(number.is_multiple_of(2)));
        world.send(
            number % 3 + 1,
            world.header(20_000),
            Request::Transaction { steps: steps.into() },
        )
    };
    for pending in (0..40).map(send).collect::<Vec<_>>() {
        let answer = world.wait(pending);
        assert!(matches!(answer, Response::Transacted { .. }), "{answer:?}");
    }
    assert_eq!(snapshot(&mut world, 2), counts(41));
}

#[test]
fn a_scan_shows_no_lock_and_an_update_builds_on_the_transaction_that_it_meets() {
    for after_ms in (0..100).step_by(10) {
        let mut world = bank(after_ms);
        let transaction = world.send(1, world.header(5_000), in_both(&add_one()));
        world.run_ms(after_ms);
        let updates = BOOKS.map(|it| {
            let update = Request::Update {
                keyspace: it.into(),
                key: b"k".to_vec().into(),
                update: increment(),
            };
            world.send(2, world.header(5_000), update)
        });
        let scan = Request::Scan {
            keyspace: BOOKS[0].into(),
            prefix: Vec::new().into(),
            cursor: None,
            limit: 10,
            deletes: true,
            level: Some(Level::All),
        };
        let Response::Page { rows, .. } = world.ask(3, scan) else { panic!("no page") };
        assert_eq!(rows.iter().map(|row| &row.key[..]).collect::<Vec<_>>(), [b"k"]);
        assert!(matches!(world.wait(transaction), Response::Transacted { .. }));
        assert!(updates.into_iter().all(|it| matches!(world.wait(it), Response::Updated { .. })));
        assert_eq!(snapshot(&mut world, 3), counts(3));
    }
}

#[test]
fn a_request_that_cannot_be_a_transaction_is_refused() {
    let mut world = bank(1);
    let event = NewEvent {
        action: Action::Put,
        attributes: WireAttributes::default(),
        payload: Vec::new().into(),
    };
    let put = |keyspace, key: &[u8]| {
        step(keyspace, key, StepOperation::Write(vec![event.clone()].into()))
    };
    let lock = starling_event::lock_key(b"k").unwrap();
    let cases = [
        Vec::new(),
        vec![put("default", b"k")],
        vec![put("_groups", b"k")],
        vec![put("nowhere", b"k")],
        vec![put("debits", b"k"), put("debits", b"k")],
        vec![put("debits", &lock)],
        vec![put("debits", &[1; 4_090])],
        vec![step("debits", b"k", StepOperation::Check)],
        vec![step("debits", b"k", StepOperation::Write(Vec::new().into()))],
        (0..=100).map(|number| put("debits", &[number])).collect(),
    ];
    for steps in cases {
        let found = code(world.ask(1, Request::Transaction { steps: steps.clone().into() }));
        assert_eq!(found.kind(), ErrorCode::Malformed.kind(), "{found:?} for {:?}", steps.first());
    }
    assert_eq!(snapshot(&mut world, 1), counts(1));
}
