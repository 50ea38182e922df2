//! Work queues.

use std::collections::BTreeSet;

use starling_sim::Script;
use starling_wire::codec::List;
use starling_wire::{
    ErrorCode, KeyspaceSettings, KeyspaceStep, LeasedJob, Level, QueueRequest, QueueResponse,
    QueueSetting, Request, Response, Verdict,
};

use crate::support::{code, settings, write, written};

/// All nodes know of a keyspace, and have a write in their logs, after this long, in milliseconds.
pub(crate) const KNOWN_MS: u64 = 500;

/// Three nodes with the keyspace `orders`.
fn with_orders(seed: u64) -> Script {
    let mut world = Script::new(seed, 3);
    let settings = KeyspaceSettings { partitions: 8, ..settings("orders", 3) };
    world.ask(1, Request::KeyspaceCreate { settings });
    world.run_ms(KNOWN_MS);
    world
}

pub(crate) fn order(world: &mut Script, key: &[u8]) {
    written(world.ask(1, write("orders", key, Some(b"v"), Level::Quorum)));
}

pub(crate) fn of_queue(request: QueueRequest) -> Request {
    Request::Queue { keyspace: "orders".into(), queue: "shipping".into(), request }
}

pub(crate) fn ask(world: &mut Script, id: u64, request: QueueRequest) -> QueueResponse {
    match world.ask(id, of_queue(request)) {
        Response::Queue(answer) => answer,
        other => panic!("{other:?} about a queue"),
    }
}

pub(crate) fn create(world: &mut Script, settings: &[QueueSetting]) {
    let answer = ask(world, 1, QueueRequest::Create(settings.to_vec().into()));
    assert!(matches!(answer, QueueResponse::Settings(_)), "{answer:?}");
    world.run_ms(KNOWN_MS);
}

pub(crate) fn receive(wait_ms: u32) -> QueueRequest {
    QueueRequest::Receive { max: 100, wait_ms }
}

pub(crate) fn jobs(answer: Response) -> Vec<LeasedJob> {
    match answer {
        Response::Queue(QueueResponse::Jobs { jobs, .. }) => jobs.0,
        Response::Queue(QueueResponse::LoneJob { job, .. }) => vec![job],
        other => panic!("{other:?} to a request for jobs"),
    }
}

/// Leases the only job that is ready.
pub(crate) fn only_job(world: &mut Script, id: u64) -> LeasedJob {
    let first = jobs(world.ask(id, of_queue(receive(900))));
    let later = jobs(world.ask(id, of_queue(receive(200))));
    assert_eq!((first.len(), later.len()), (1, 0), "{first:?}, then {later:?}");
    first[0].clone()
}

pub(crate) fn settle(job: &LeasedJob, verdict: Verdict) -> QueueRequest {
    QueueRequest::Settle(vec![(job.receipt, verdict)].into())
}

pub(crate) fn counted() -> QueueResponse {
    QueueResponse::Settled(vec![true].into())
}

#[test]
fn jobs_flow_within_two_seconds_after_their_server_is_killed() {
    for victim in 1..=3 {
        let mut world = with_orders(770 + victim);
        create(&mut world, &[]);
        for key in 0..32_u8 {
            order(&mut world, &[b'k', key]);
        }
        world.run_ms(KNOWN_MS);
        world.crash(victim);
        let killed_us = world.now_us();
        let survivor = victim % 3 + 1;
        let mut keys = BTreeSet::new();
        while keys.len() < 32 {
            let answer = world.ask(survivor, of_queue(receive(200)));
            if !matches!(answer, Response::Error(_)) {
                keys.extend(jobs(answer).into_iter().map(|job| job.event.key.0));
            }
            let waited_us = world.now_us() - killed_us;
            assert!(waited_us < 2_000_000, "{} jobs without node {victim}", keys.len());
        }
    }
}

#[test]
fn an_idle_queue_with_waiting_workers_writes_nothing() {
    let mut world = with_orders(774);
    create(&mut world, &[]);
    order(&mut world, b"first");
    let job = only_job(&mut world, 2);
    assert_eq!(ask(&mut world, 3, settle(&job, Verdict::Done)), counted());
    world.run_ms(KNOWN_MS);

    let changes = |world: &Script| [1, 2, 3].map(|id| world.replica(id).change_range.1);
    let before = changes(&world);
    // That is longer than a lease, and than the time after which a server reads its state again.
    let until_us = world.now_us() + 70_000_000;
    while world.now_us() < until_us {
        let waiting =
            [1, 2, 3].map(|id| world.send(id, world.header(10_000), of_queue(receive(8_000))));
        for asked in waiting {
            assert!(jobs(world.wait(asked)).is_empty());
        }
    }
    assert_eq!(changes(&world), before);

    let asked = world.send(2, world.header(10_000), of_queue(receive(8_000)));
    world.run_ms(KNOWN_MS);
    order(&mut world, b"second");
    let written_us = world.now_us();
    assert_eq!(jobs(world.wait(asked)).len(), 1);
    assert!(world.now_us() - written_us < 500_000, "the write wakes the worker");
}

#[test]
fn a_backlog_in_one_partition_does_not_hold_up_the_others() {
    let mut world = with_orders(9120);
    create(&mut world, &[QueueSetting::Unordered(true)]);
    (0..400).for_each(|_| order(&mut world, b"busy"));
    let mut waiting: BTreeSet<Vec<u8>> = (0..32).map(|key| vec![key]).collect();
    for key in &waiting {
        order(&mut world, key);
    }
    world.run_ms(KNOWN_MS);
    let mut busy_partition = None;
    let mut others = 0;
    for _ in 0..200 {
        let taken = jobs(world.ask(1, of_queue(QueueRequest::Receive { max: 1, wait_ms: 900 })));
        assert_eq!(ask(&mut world, 1, settle(&taken[0], Verdict::Done)), counted());
        if waiting.remove(&taken[0].event.key[..]) {
            others += 1;
        } else {
            busy_partition = Some(taken[0].receipt.partition);
        }
    }
    // Not all 32 keys get through: those that share the partition of "busy" wait behind its jobs.
    assert!(busy_partition.is_some() && 24 <= others, "{waiting:?}");
}

#[test]
fn a_queue_from_latest_has_what_is_written_after_its_creation() {
    let mut world = with_orders(775);
    order(&mut world, b"before");
    world.run_ms(KNOWN_MS);
    create(&mut world, &[QueueSetting::FromLatest(true)]);
    order(&mut world, b"after");
    // The start is stored, so it outlasts every node's memory.
    for id in world.nodes() {
        world.crash(id);
        world.start(id);
        world.run_ms(2_000);
    }
    assert_eq!(only_job(&mut world, 2).event.key.0, "after");
}

#[test]
fn a_queue_that_is_dropped_and_created_again_begins_anew() {
    let mut world = with_orders(776);
    create(&mut world, &[]);
    order(&mut world, b"k");
    let old = only_job(&mut world, 2);
    let give_up = settle(&old, Verdict::GiveUp { error: "no address".into() });
    assert_eq!(ask(&mut world, 3, give_up), counted());
    let list = || QueueRequest::DeadLetters { after: None, limit: 10 };
    let listed = ask(&mut world, 1, list());
    assert!(matches!(&listed, QueueResponse::DeadLetters { letters, .. } if letters.len() == 1));

    assert_eq!(ask(&mut world, 1, QueueRequest::Drop), QueueResponse::Changed(1));
    assert_eq!(ask(&mut world, 2, receive(900)), QueueResponse::Missing);
    create(&mut world, &[]);
    let none = QueueResponse::DeadLetters { letters: List::default(), next: None };
    assert_eq!(ask(&mut world, 1, list()), none);
    let stale = world.ask(3, of_queue(settle(&old, Verdict::Done)));
    assert_eq!(code(stale), ErrorCode::OutOfBounds);
    let new = only_job(&mut world, 2);
    assert_eq!((new.event.offset, new.receipt.attempt), (old.event.offset, 1));
}

#[test]
fn a_queue_keeps_its_state_while_its_keyspace_is_dropped_and_loses_it_with_a_purge() {
    // More dead letters than a cleanup deletes at a time.
    const LETTERS: usize = 150;
    let mut world = with_orders(777);
    create(&mut world, &[]);
    (0..LETTERS).for_each(|key| order(&mut world, &key.to_be_bytes()));
    let mut dead = 0;
    while dead < LETTERS {
        let taken = jobs(world.ask(2, of_queue(receive(900))));
        assert!(!taken.is_empty());
        dead += taken.len();
        let give_up = |job: &LeasedJob| (job.receipt, Verdict::GiveUp { error: "no".into() });
        ask(&mut world, 3, QueueRequest::Settle(taken.iter().map(give_up).collect()));
    }
    let stored_keys = |world: &mut Script| {
        world.run_ms(KNOWN_MS);
        let request = Request::Range {
            keyspace: "_groups".into(),
            prefix: Vec::new().into(),
            from: Vec::new().into(),
            before: None,
            descending: false,
            limit: 1000,
            deletes: false,
            level: Some(Level::Quorum),
        };
        match world.ask(2, request) {
            Response::Page { rows, cursor: None } => rows.len(),
            other => panic!("{other:?} to a scan"),
        }
    };
    let id = world.core(1).keyspaces().get("orders").unwrap().id.0;
    world.ask(1, Request::KeyspaceDrop { name: "orders".into(), id: Some(id) });
    assert_eq!(stored_keys(&mut world), 1 + 8 + 2 * LETTERS, "each letter has an error");
    world.ask(1, Request::KeyspaceStep { name: "orders".into(), id, step: KeyspaceStep::Purge });
    assert_eq!(stored_keys(&mut world), 0);
}
