//! G29: a transaction's request id counts for each key that it writes.

use starling_core::format::{NEWEST, NodeFormats};
use starling_sim::Script;
use starling_wire::{
    Header, KeyspaceSettings, Request, Response, StepOperation, StepOutcome,
    TRANSACTION_ID_PARTLY_USED, TRANSACTION_ID_REUSED, TransactionStep,
};

use crate::support::{HOUR_MS, settings};
use crate::transactions::{BOOKS, add_one, bank, counts, in_both, settle, snapshot, step};

fn repeated(header: Header) -> Header {
    Header { attempt: 1, ..header }
}

fn ask(world: &mut Script, header: Header, steps: Vec<TransactionStep>) -> Response {
    let pending = world.send(2, header, Request::Transaction { steps: steps.into() });
    world.wait(pending)
}

fn message(answer: Response) -> String {
    let Response::Error(error) = answer else { panic!("{answer:?}") };
    error.message.as_str().to_owned()
}

/// Lets the statuses expire, as if the keyspaces had been restored into another cluster.
fn forget_statuses(world: &mut Script) {
    let nodes: Vec<u64> = world.nodes().collect();
    world.run_ms(200);
    for &id in &nodes {
        world.crash(id);
        world.skew(id, 2 * HOUR_MS);
    }
    for id in nodes {
        world.start(id);
    }
    world.run_ms(4_000);
}

#[test]
fn a_checkout_that_draws_a_new_key_each_time_charges_once() {
    // The order is in another log than the account, or in the same one.
    for orders in [BOOKS[1], BOOKS[0]] {
        let mut world = bank(1);
        let checkout =
            |order| vec![step(orders, order, add_one()), step(BOOKS[0], b"k", add_one())];
        let header = world.header(5_000);
        let first = ask(&mut world, header, checkout(b"first"));
        assert!(matches!(first, Response::Transacted { .. }), "{first:?}");
        for header in [header, repeated(header)] {
            let why = message(ask(&mut world, header, checkout(b"second")));
            assert!([TRANSACTION_ID_PARTLY_USED, TRANSACTION_ID_REUSED].contains(&&*why), "{why}");
        }
        assert_eq!(snapshot(&mut world, 3)[0], counts(2)[0]);
    }
}

#[test]
fn one_id_serves_transactions_on_different_keys() {
    let mut world = bank(1);
    let header = repeated(world.header(5_000));
    for key in [b"a", b"k"] {
        let answer = ask(&mut world, header, BOOKS.map(|it| step(it, key, add_one())).to_vec());
        assert!(matches!(answer, Response::Transacted { .. }), "{answer:?}");
    }
    assert_eq!(snapshot(&mut world, 3), counts(2));
}

#[test]
fn fewer_steps_under_a_used_id_are_refused() {
    let mut world = bank(1);
    let header = world.header(5_000);
    settle(&mut world, 1, header, &in_both(&add_one()));
    let answer = ask(&mut world, repeated(header), vec![step(BOOKS[0], b"k", add_one())]);
    assert_eq!(message(answer), TRANSACTION_ID_REUSED);
}

#[test]
fn a_retry_without_its_status_gets_the_first_answer_even_for_a_read_in_another_log() {
    let mut world = bank(1);
    let steps = vec![step(BOOKS[0], b"k", add_one()), step(BOOKS[1], b"k", StepOperation::Read)];
    let request = Request::Transaction { steps: steps.into() };
    let header = world.header(5_000);
    let first = settle(&mut world, 1, header, &request);
    let other = world.header(5_000);
    settle(&mut world, 1, other, &in_both(&add_one()));
    forget_statuses(&mut world);
    assert_eq!(settle(&mut world, 2, repeated(header), &request), first);
    assert!(matches!(first[1], StepOutcome::Read(Some(_))));
}

#[test]
fn a_transaction_of_data_format_5_is_recognized_after_the_upgrade() {
    let mut world = Script::in_format(1, 3, 5);
    for name in BOOKS {
        let settings =
            KeyspaceSettings { conditional_only: true, partitions: 1, ..settings(name, 3) };
        world.ask(1, Request::KeyspaceCreate { settings });
    }
    let within_one_log =
        Request::Transaction { steps: vec![step(BOOKS[0], b"a", add_one())].into() };
    let mut sent = Vec::new();
    let read_and_write =
        vec![step(BOOKS[0], b"k", StepOperation::Read), step(BOOKS[1], b"b", add_one())];
    let with_read = Request::Transaction { steps: read_and_write.into() };
    for request in [in_both(&add_one()), within_one_log, with_read] {
        let header = world.header(5_000);
        let first = settle(&mut world, 1, header, &request);
        assert_eq!(settle(&mut world, 2, repeated(header), &request), first);
        sent.push((header, request, first));
    }
    for id in world.nodes() {
        world.restart_with(id, NodeFormats { allowed: NEWEST, ..NodeFormats::at(5) });
    }
    world.run_until(|it| it.nodes().all(|id| it.core(id).formats().cluster == NEWEST));
    for (header, request, first) in sent {
        assert_eq!(settle(&mut world, 3, repeated(header), &request), first);
    }
    assert_eq!(snapshot(&mut world, 3), counts(1));
}

#[test]
fn in_data_format_5_transactions_on_the_same_keys_take_turns() {
    let mut world = Script::in_format(1, 3, 5);
    for name in BOOKS {
        let settings =
            KeyspaceSettings { conditional_only: true, partitions: 1, ..settings(name, 3) };
        world.ask(1, Request::KeyspaceCreate { settings });
    }
    let header = world.header(5_000);
    settle(&mut world, 1, header, &in_both(&add_one()));
    let send = |number: u64| world.send(number % 3 + 1, world.header(20_000), in_both(&add_one()));
    for pending in (0..12).map(send).collect::<Vec<_>>() {
        assert!(matches!(world.wait(pending), Response::Transacted { .. }));
    }
    assert_eq!(snapshot(&mut world, 2), counts(13));
}
