//! G31: schemas.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use bytes::Bytes;
use starling_core::producers::{Batch, Record, Rejected};
use starling_core::schema::{Contract, Violation};
use starling_sim::Script;
use starling_storage::RequestId;
use starling_wire::{
    Action, BREAKING_CHANGE, Condition, ContractRequest, ContractResponse, ErrorCode, Expectation,
    Header, KeyEvents, Level, NewEvent, Operator, Request, Response, SchemaChange, StepOperation,
    UpdateRequest, UpdateStep, WireAttributes,
};

use crate::support::{code, get, payload, settings, write, write_if, written};
use crate::transactions::{BOOKS, add_one, bank, in_both, snapshot, step};

const FITS: &[u8] = br#"{"n":1}"#;
const TOO_LARGE: &[u8] = br#"{"n":4}"#;

/// Objects whose `n` is at most 3, with these further fields.
fn schema(more_fields: &str) -> String {
    format!(r#"{{"type":"object","properties":{{"n":{{"maximum":3}}{more_fields}}}}}"#)
}

fn alter(world: &Script, keyspace: &str, schema: &str, is_forced: bool) -> Request {
    let up = world.nodes().find(|id| world.is_up(*id)).unwrap();
    let id = world.core(up).keyspaces().get(keyspace).unwrap().id.0;
    let schema = SchemaChange::Set(schema.into());
    let request = ContractRequest::Alter { id, schema, owner: None, is_forced };
    Request::Contract { keyspace: keyspace.into(), request }
}

/// The newest version in an answer, and how many members have it.
fn version(response: Response) -> (u32, u32) {
    match response {
        Response::Contract(ContractResponse::Contract { contract, nodes, .. }) => {
            (Contract::decode(&contract).unwrap().version(), nodes)
        }
        other => panic!("{other:?} to a change of a schema"),
    }
}

fn set(world: &mut Script, node: u64, keyspace: &str, schema: &str) -> Response {
    world.ask(node, alter(world, keyspace, schema, false))
}

fn message(response: Response) -> String {
    match response {
        Response::Error(error) if error.code == ErrorCode::OutOfBounds => error.message.0,
        other => panic!("{other:?} is no refusal"),
    }
}

fn assert_too_large(message: &str) {
    let violation = Violation::reported_in(message).unwrap();
    assert_eq!((violation.field.as_str(), violation.rule.as_str()), ("n", "maximum"));
}

fn put_event(payload: &[u8]) -> NewEvent {
    let payload = payload.to_vec().into();
    NewEvent { action: Action::Put, attributes: WireAttributes::default(), payload }
}

fn increment() -> Request {
    let step =
        UpdateStep { operator: Operator::Add, field: "n".into(), operand: b"1".to_vec().into() };
    let (steps, attributes) = (vec![step].into(), WireAttributes::default());
    let update = UpdateRequest { steps, attributes, version: None };
    Request::Update { keyspace: "default".into(), key: b"k".to_vec().into(), update }
}

#[test]
fn every_node_refuses_whole_values_that_do_not_fit() {
    let mut world = Script::new(1, 3);
    assert_eq!(version(set(&mut world, 1, "default", &schema(""))), (1, 3));
    let events = vec![put_event(FITS), put_event(TOO_LARGE)].into();
    let keys = vec![KeyEvents { key: b"k".to_vec().into(), expected: Expectation::Any, events }];
    for node in 1..=3 {
        for request in [
            write("default", b"k", Some(TOO_LARGE), Level::Quorum),
            write_if(b"k", TOO_LARGE, Condition::Absent),
            Request::Append { keyspace: "default".into(), keys: keys.clone().into() },
        ] {
            assert_too_large(&message(world.ask(node, request)));
        }
        let record = |(sequence, value)| Record {
            request: RequestId { client: node, sequence },
            key: Bytes::from_static(b"k"),
            action: Action::Put,
            attributes: Bytes::new(),
            payload: Bytes::from_static(value),
        };
        let keyspace = world.core(node).keyspaces().get("default").unwrap().id;
        let records = [(0, FITS), (1, TOO_LARGE)].map(record).into();
        let batch = Batch { keyspace, partition: None, source: None, records, timeout_ms: 5_000 };
        let pending = world.produce(node, batch);
        world.run_until(|world| world.produced(pending).is_some());
        let Some(Err(Rejected::Refused(refusal))) = world.produced(pending) else {
            panic!("taken")
        };
        assert_too_large(&refusal.to_string());
    }
    assert_eq!(get(&mut world, 1, b"k", Level::All).unwrap(), None);
    written(world.ask(2, write("default", b"k", Some(FITS), Level::Quorum)));
    written(world.ask(3, write("default", b"k", None, Level::Quorum)));
}

#[test]
fn concurrent_updates_stop_at_the_bound_of_the_schema() {
    for seed in 0..4 {
        let mut world = Script::new(seed, 3);
        version(set(&mut world, 1, "default", &schema("")));
        world.set_round_trip_ms(10);
        let sent: Vec<_> =
            (0..9).map(|it| world.send(it % 3 + 1, world.header(5_000), increment())).collect();
        let answers = sent.into_iter().map(|pending| world.wait(pending));
        let refused: Vec<_> =
            answers.filter(|it| !matches!(it, Response::Updated { .. })).collect();
        assert_eq!(refused.len(), 6);
        for answer in refused {
            assert_too_large(&message(answer));
        }
        assert_eq!(payload(get(&mut world, 1, b"k", Level::Quorum).unwrap()), br#"{"n":3}"#);
    }
}

#[test]
fn a_transaction_with_a_step_that_does_not_fit_changes_nothing_and_leaves_no_lock() {
    let mut world = bank(1);
    version(set(&mut world, 1, BOOKS[1], &schema("")));
    for node in 1..=2 {
        assert!(matches!(world.ask(node, in_both(&add_one())), Response::Transacted { .. }));
    }
    let put = StepOperation::Write(vec![put_event(TOO_LARGE)].into());
    for node in 1..=3 {
        for operation in [&add_one(), &put] {
            let message = message(world.ask(node, in_both(operation)));
            assert!(message.starts_with("step 1: "), "{message}");
            assert_too_large(&message);
        }
    }
    assert_eq!(snapshot(&mut world, 2), [r#"{"n":3}"#; 2]);
}

#[test]
fn a_repeated_write_that_does_not_fit_is_refused_only_if_it_has_not_happened() {
    let writes = |key: &[u8]| {
        let events = || vec![put_event(FITS), put_event(TOO_LARGE)].into();
        let appended = [key, b"-appended"].concat().into();
        let keys =
            vec![KeyEvents { key: appended, expected: Expectation::Any, events: events() }].into();
        let steps = BOOKS.map(|book| step(book, key, StepOperation::Write(events())));
        let alone = step(BOOKS[1], &[key, b"-alone"].concat(), StepOperation::Write(events()));
        [
            write("default", key, Some(TOO_LARGE), Level::Quorum),
            write_if(&[key, b"-if"].concat(), TOO_LARGE, Condition::Absent),
            Request::Append { keyspace: "default".into(), keys },
            Request::Transaction { steps: steps.to_vec().into() },
            Request::Transaction { steps: vec![alone].into() },
        ]
    };
    let ask = |world: &mut Script, node, header, request| {
        let pending = world.send(node, header, request);
        world.wait(pending)
    };
    let mut world = bank(2);
    let happened = writes(b"old").map(|request| {
        let header = world.header(10_000);
        let answer = ask(&mut world, 1, header, request.clone());
        assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
        (header, request)
    });
    for keyspace in ["default", BOOKS[1]] {
        version(set(&mut world, 1, keyspace, &schema("")));
    }
    for node in 1..=3 {
        for (header, request) in happened.clone() {
            let answer = ask(&mut world, node, Header { attempt: 1, ..header }, request);
            assert!(!matches!(answer, Response::Error(_)) && !answer.is_conflict(), "{answer:?}");
        }
        for request in writes(b"new") {
            let header = Header { attempt: 1, ..world.header(10_000) };
            assert_too_large(&message(ask(&mut world, node, header, request)));
        }
    }
    for key in [&b"new"[..], b"new-if", b"new-appended"] {
        assert_eq!(get(&mut world, 1, key, Level::All), Ok(None));
    }
}

#[test]
fn a_node_that_was_away_takes_old_values_and_then_enforces_the_schema() {
    let mut world = Script::new(2, 3);
    world.crash(3);
    written(world.ask(1, write("default", b"k", Some(TOO_LARGE), Level::Quorum)));
    assert_eq!(version(set(&mut world, 1, "default", &schema(""))), (1, 2));
    world.start(3);
    world.run_ms(20_000);
    // A restart of all nodes shows that each has stored the schema.
    world.nodes().for_each(|node| world.crash(node));
    world.nodes().for_each(|node| world.start(node));
    world.run_ms(5_000);
    crate::support::equal(&world);
    assert_eq!(payload(get(&mut world, 3, b"k", Level::One).unwrap()), TOO_LARGE);
    assert_too_large(&message(world.ask(3, write("default", b"j", Some(TOO_LARGE), Level::One))));
}

#[test]
fn of_two_changes_that_contradict_each_other_only_one_is_made() {
    let mut world = Script::new(3, 3);
    version(set(&mut world, 1, "default", &schema("")));
    let sent = [(1, "string"), (2, "integer")].map(|(node, kind)| {
        let request =
            alter(&world, "default", &schema(&format!(r#","m":{{"type":"{kind}"}}"#)), false);
        world.send(node, world.header(10_000), request)
    });
    let mut answers = sent.map(|pending| world.wait(pending));
    answers.sort_by_key(|answer| matches!(answer, Response::Error(_)));
    let [made, refused] = answers;
    assert_eq!(version(made).0, 2);
    assert!(message(refused).starts_with(BREAKING_CHANGE));
    // An older program sets its schema at its start.
    assert_eq!(version(set(&mut world, 3, "default", &schema(""))).0, 2);
    assert_eq!(version(world.ask(3, alter(&world, "default", &schema(""), true))).0, 3);
}

#[test]
fn a_retry_of_a_forced_change_does_not_undo_a_later_one() {
    let mut world = Script::new(4, 3);
    let (header, first) = (world.header(10_000), alter(&world, "default", "false", true));
    let pending = world.send(1, header, first.clone());
    version(world.wait(pending));
    version(world.ask(2, alter(&world, "default", &schema(""), true)));
    let pending = world.send(3, Header { attempt: 1, ..header }, first);
    assert_eq!(version(world.wait(pending)).0, 2);
}

#[test]
fn a_new_keyspace_of_the_same_name_has_no_schema() {
    let mut world = Script::new(5, 3);
    let create = Request::KeyspaceCreate { settings: settings("orders", 3) };
    world.ask(1, create.clone());
    let stale = alter(&world, "orders", "false", true);
    version(set(&mut world, 1, "orders", &schema("")));
    world.ask(1, Request::KeyspaceDrop { name: "orders".into(), id: None });
    world.ask(1, create);
    assert_eq!(code(world.ask(2, stale)), ErrorCode::KeyspaceDropped);
    written(world.ask(2, write("orders", b"k", Some(b"no JSON"), Level::Quorum)));
}

#[test]
fn schemas_wait_for_the_data_format_in_which_all_nodes_enforce_them() {
    let mut world = Script::in_format(6, 3, 5);
    assert_eq!(code(set(&mut world, 1, "default", &schema(""))), ErrorCode::NotReady);
    written(world.ask(2, write("default", b"k", Some(TOO_LARGE), Level::Quorum)));
}
