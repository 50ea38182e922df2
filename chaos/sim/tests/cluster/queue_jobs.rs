//! What becomes of a queue's jobs while nodes restart, the ring changes, and logs lose events.

use starling_clock::NodeId;
use starling_sim::Script;
use starling_wire::{
    DeadJob, ErrorCode, KeyspaceSettings, KeyspaceStep, LeasedJob, Level, QueueGaps, QueueRequest,
    QueueResponse, QueueSetting, Request, Response, RingEdit, Verdict,
};

use crate::queues::{
    KNOWN_MS, ask, counted, create, jobs, of_queue, only_job, order, receive, settle,
};
use crate::support::{code, settings, write, written};

const HOUR: QueueSetting = QueueSetting::LeaseMs(3_600_000);
const EXTEND: Verdict = Verdict::Extend { lease_ms: None };

/// Adds the keyspace `orders`, with one partition.
fn add_orders(mut world: Script, replication: u8) -> Script {
    let settings = KeyspaceSettings { partitions: 1, ..settings("orders", replication) };
    world.ask(1, Request::KeyspaceCreate { settings });
    world.run_ms(KNOWN_MS);
    world
}

fn with_queue(seed: u64, changes: &[QueueSetting]) -> Script {
    let mut world = add_orders(Script::new(seed, 3), 3);
    create(&mut world, changes);
    world
}

/// The home replicas of the partition. The first one serves it.
fn homes(world: &Script) -> Vec<u64> {
    let core = world.core(1);
    let homes = core.cluster().homes_of(core.keyspaces().get("orders").expect("it was created"), 0);
    homes.iter().map(|node| node.0).collect()
}

fn take(world: &mut Script, id: u64) -> Vec<LeasedJob> {
    jobs(world.ask(id, of_queue(receive(900))))
}

fn counts(world: &mut Script, id: u64, job: &LeasedJob, verdict: Verdict) -> bool {
    ask(world, id, settle(job, verdict)) == counted()
}

fn give_up(world: &mut Script, job: &LeasedJob) {
    assert!(counts(world, 1, job, Verdict::GiveUp { error: "no address".into() }));
}

fn letters(world: &mut Script) -> Vec<DeadJob> {
    match ask(world, 1, QueueRequest::DeadLetters { after: None, limit: 1000 }) {
        QueueResponse::DeadLetters { letters, next: None } => letters.0,
        other => panic!("{other:?} to a list of dead letters"),
    }
}

/// The backlog, the number of dead letters, and the gaps.
fn describe(world: &mut Script, id: u64) -> (u64, u64, QueueGaps) {
    let (partitions, gaps) = match ask(world, id, QueueRequest::Describe) {
        QueueResponse::Described { partitions, .. } => (partitions, QueueGaps::default()),
        QueueResponse::DescribedInFull { partitions, gaps, .. } => (partitions, gaps[0]),
        other => panic!("{other:?} to a description"),
    };
    (partitions[0].backlog, partitions[0].dead, gaps)
}

/// Acknowledges all jobs, and returns their keys.
fn drain(world: &mut Script, id: u64) -> Vec<String> {
    let mut keys = Vec::new();
    loop {
        let taken = take(world, id);
        if taken.is_empty() {
            return keys;
        }
        for job in taken {
            assert!(counts(world, id, &job, Verdict::Done));
            keys.push(String::from_utf8_lossy(&job.event.key).into_owned());
        }
    }
}

fn trim_log(world: &mut Script, before: u64) {
    world.run_ms(KNOWN_MS);
    let id = world.core(1).keyspaces().get("orders").expect("it was created").id.0;
    let step = KeyspaceStep::DeleteRecords { partition: 0, before };
    let answer = world.ask(1, Request::KeyspaceStep { name: "orders".into(), id, step });
    assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
    world.run_ms(5000);
}

#[test]
fn the_newest_lease_survives_an_orderly_stop_and_the_return_of_its_node() {
    let mut world = with_queue(9901, &[HOUR]);
    let [first, second, third] = homes(&world)[..] else { panic!("three homes") };
    order(&mut world, b"a");
    let before_stop = take(&mut world, third).remove(0);
    let rival = world.send(third, world.header(5000), of_queue(receive(2000)));
    world.stop(first);
    assert_eq!(jobs(world.wait(rival)), []);

    written(world.ask(second, write("orders", b"b", Some(b"v"), Level::Quorum)));
    let before_return = take(&mut world, third).remove(0);
    world.crash(second);
    world.start(first);
    world.run_ms(3000);
    assert_eq!(take(&mut world, first), []);
    for job in [before_stop, before_return] {
        assert!(counts(&mut world, first, &job, EXTEND));
    }
}

#[test]
fn an_orderly_stop_keeps_no_lease_of_a_job_that_no_worker_has_got() {
    for stop_after_ms in (0..60).step_by(10) {
        let mut world = with_queue(9913, &[HOUR]);
        let [server, other, _] = homes(&world)[..] else { panic!("three homes") };
        order(&mut world, b"a");
        let job = only_job(&mut world, other);
        assert!(counts(&mut world, other, &job, Verdict::Release));
        world.set_round_trip_ms(20);
        let asked = world.send(other, world.header(5000), of_queue(receive(3000)));
        world.run_ms(stop_after_ms);
        world.stop(server);
        assert_eq!(jobs(world.wait(asked)).len(), 1, "a stop after {stop_after_ms} ms");
    }
}

#[test]
fn a_lease_survives_a_change_of_the_ring() {
    let mut world = with_queue(9902, &[HOUR]);
    let [server, other, _] = homes(&world)[..] else { panic!("three homes") };
    let new = world.join("");
    order(&mut world, b"a");
    let job = take(&mut world, other).remove(0);
    let (old, new) = (NodeId(server).into(), NodeId(new).into());
    world.edit(other, RingEdit::Replace { old, new, dead: false });
    world.settle();
    assert_eq!(take(&mut world, other), []);
    assert!(counts(&mut world, other, &job, EXTEND));
}

#[test]
fn a_lease_that_is_a_second_old_survives_a_crash_and_runs_out_at_the_next_server() {
    let mut world = with_queue(9903, &[QueueSetting::LeaseMs(10_000)]);
    let [server, other, _] = homes(&world)[..] else { panic!("three homes") };
    order(&mut world, b"a");
    take(&mut world, other).remove(0);
    world.run_ms(1200);
    world.crash(server);
    world.run_ms(3000);
    assert_eq!(take(&mut world, other), []);
    world.run_ms(6000);
    assert_eq!(take(&mut world, other)[0].receipt.attempt, 2);
}

#[test]
fn a_worker_whose_lease_went_with_a_crash_is_told_and_cannot_disturb_the_next() {
    let mut world = with_queue(9904, &[HOUR]);
    let [server, other, _] = homes(&world)[..] else { panic!("three homes") };
    order(&mut world, b"a");
    let lost = take(&mut world, other).remove(0);
    world.crash(server);
    world.run_ms(3000);
    let held = only_job(&mut world, other);
    assert_eq!(held.receipt.attempt, lost.receipt.attempt);
    let retry = Verdict::Retry { delay_ms: Some(0), error: "late".into() };
    for verdict in [EXTEND, Verdict::Release, retry] {
        assert!(!counts(&mut world, other, &lost, verdict));
    }
    assert_eq!(take(&mut world, other), []);
    assert!(counts(&mut world, other, &held, EXTEND));
}

#[test]
fn a_repeated_release_does_not_free_the_job_of_the_next_worker() {
    let mut world = with_queue(9905, &[HOUR]);
    order(&mut world, b"a");
    for held_ms in [0, 2000] {
        let released = take(&mut world, 1).remove(0);
        world.run_ms(held_ms);
        assert!(counts(&mut world, 2, &released, Verdict::Release));
        let held = take(&mut world, 1).remove(0);
        assert!(!counts(&mut world, 2, &released, Verdict::Release));
        assert_eq!(take(&mut world, 1), []);
        assert!(counts(&mut world, 2, &held, Verdict::Release));
    }
}

#[test]
fn jobs_whose_leases_ran_out_come_alone() {
    let mut world = with_queue(9906, &[QueueSetting::LeaseMs(5000)]);
    order(&mut world, b"a");
    order(&mut world, b"b");
    world.run_ms(KNOWN_MS);
    assert_eq!(take(&mut world, 1).len(), 2);
    world.run_ms(6000);
    order(&mut world, b"c");
    order(&mut world, b"d");
    world.run_ms(KNOWN_MS);
    for key in ["a", "b"] {
        let answer = ask(&mut world, 2, receive(900));
        assert!(matches!(&answer, QueueResponse::LoneJob { job, .. } if job.event.key.0 == key));
    }
    assert!(
        matches!(ask(&mut world, 2, receive(900)), QueueResponse::Jobs { jobs, .. } if jobs.len() == 2)
    );
}

#[test]
fn a_late_acknowledgement_removes_the_dead_letter_of_its_job_only() {
    let mut world = with_queue(9907, &[QueueSetting::Attempts(1), QueueSetting::LeaseMs(500)]);
    order(&mut world, b"a");
    order(&mut world, b"b");
    world.run_ms(KNOWN_MS);
    let taken = take(&mut world, 1);
    world.run_ms(2000);
    assert_eq!(letters(&mut world).len(), 2);
    assert!(counts(&mut world, 2, &taken[0], Verdict::Done));
    let left = letters(&mut world);
    assert_eq!((left.len(), &left[0].key), (1, &taken[1].event.key));
    assert_eq!(describe(&mut world, 3), (0, 1, QueueGaps::default()));
}

#[test]
fn a_letter_is_retried_from_the_history_after_the_log_has_lost_its_event() {
    let mut world = with_queue(9908, &[]);
    order(&mut world, b"a");
    let job = only_job(&mut world, 1);
    give_up(&mut world, &job);
    order(&mut world, b"b");
    assert_eq!(drain(&mut world, 1), ["b"]);
    trim_log(&mut world, 2);
    let revive = || QueueRequest::ReviveDead(vec![(0, 0)].into());
    // The job can die again, and it outlasts the memory of its server.
    for is_last in [false, true] {
        assert_eq!(ask(&mut world, 2, revive()), QueueResponse::Changed(1));
        let server = homes(&world)[0];
        world.crash(server);
        world.start(server);
        world.run_ms(3000);
        assert_eq!(describe(&mut world, 3), (1, 0, QueueGaps::default()));
        let again = only_job(&mut world, 1);
        assert_eq!((&again.event, again.receipt.attempt), (&job.event, 1));
        if is_last {
            assert!(counts(&mut world, 1, &again, Verdict::Done));
        } else {
            give_up(&mut world, &again);
            assert_eq!(letters(&mut world)[0].error.as_str(), "no address");
        }
    }
    assert_eq!(describe(&mut world, 3), (0, 0, QueueGaps::default()));
}

#[test]
fn giving_up_counts_only_if_the_job_gets_a_letter() {
    for has_new_server in [false, true] {
        let mut world = with_queue(9915, &[HOUR]);
        let [first, second, _] = homes(&world)[..] else { panic!("three homes") };
        order(&mut world, b"a");
        let job = take(&mut world, second).remove(0);
        trim_log(&mut world, 1);
        if has_new_server {
            // Only the first server still has the job's event, in memory.
            world.stop(first);
        }
        let verdict = Verdict::GiveUp { error: "no address".into() };
        let has_counted = counts(&mut world, second, &job, verdict);
        if has_new_server {
            world.start(first);
            world.run_ms(3000);
        }
        assert_eq!(letters(&mut world).len(), usize::from(!has_new_server));
        assert_eq!(has_counted, !has_new_server);
    }
}

#[test]
fn a_queue_that_begins_after_retention_says_how_much_it_has_missed() {
    for (from_latest, backlog, missed) in [(false, 1, 2), (true, 0, 0)] {
        let mut world = add_orders(Script::new(9909, 3), 3);
        for key in [b"a", b"b", b"c"] {
            order(&mut world, key);
        }
        trim_log(&mut world, 2);
        create(&mut world, &[QueueSetting::FromLatest(from_latest)]);
        assert_eq!(describe(&mut world, 2), (backlog, 0, QueueGaps { missed, log_losses: 0 }));
    }
}

#[test]
fn a_queue_whose_log_was_lost_gets_the_new_events_and_says_so() {
    for new_keys in [&["x"][..], &["x", "y", "z", "w"]] {
        let mut world = add_orders(Script::new(9910, 3), 1);
        create(&mut world, &[]);
        order(&mut world, b"dead");
        let job = only_job(&mut world, 1);
        give_up(&mut world, &job);
        order(&mut world, b"a");
        order(&mut world, b"b");
        assert_eq!(drain(&mut world, 1), ["a", "b"]);
        let home = homes(&world)[0];
        world.replace_disk(home);
        world.start(home);
        world.run_ms(10_000);
        assert_eq!(take(&mut world, 1), []);
        for key in new_keys {
            order(&mut world, key.as_bytes());
        }
        world.run_ms(2000);
        assert_eq!(drain(&mut world, 1), new_keys);
        assert_eq!(describe(&mut world, 2), (0, 0, QueueGaps { missed: 0, log_losses: 1 }));
    }
}

#[test]
fn a_rewind_runs_the_jobs_from_its_time_on_again() {
    let mut world = with_queue(9911, &[HOUR]);
    let pause = |is_paused| QueueRequest::Alter(vec![QueueSetting::Paused(is_paused)].into());
    order(&mut world, b"early and dead");
    world.run_ms(KNOWN_MS);
    let to_ms = world.wall_ms();
    world.run_ms(KNOWN_MS);
    for key in [&b"dead"[..], b"done", b"running"] {
        order(&mut world, key);
    }
    world.run_ms(KNOWN_MS);
    let taken = take(&mut world, 1);
    give_up(&mut world, &taken[0]);
    give_up(&mut world, &taken[1]);
    assert!(counts(&mut world, 1, &taken[2], Verdict::Done));
    assert_eq!(
        code(world.ask(2, of_queue(QueueRequest::Rewind { to_ms }))),
        ErrorCode::OutOfBounds
    );

    ask(&mut world, 1, pause(true));
    let header = world.header(5000);
    let asked = world.send(2, header, of_queue(QueueRequest::Rewind { to_ms }));
    world.run_ms(1500);
    assert!(world.answer(asked).is_none(), "a worker still has a job");
    assert!(counts(&mut world, 1, &taken[3], Verdict::Done));
    assert_eq!(world.wait(asked), Response::Queue(QueueResponse::Changed(1)));
    assert_eq!(describe(&mut world, 3), (3, 1, QueueGaps::default()));
    assert!(counts(&mut world, 1, &taken[3], Verdict::Done), "a repeat leaves the new job alone");
    ask(&mut world, 1, pause(false));
    assert_eq!(drain(&mut world, 1), ["dead", "done", "running"]);

    let repeated = world.send(3, header, of_queue(QueueRequest::Rewind { to_ms }));
    assert_eq!(world.wait(repeated), Response::Queue(QueueResponse::Changed(1)));
    assert_eq!(take(&mut world, 1), []);
}

#[test]
fn in_format_5_a_queue_stores_and_sends_only_what_release_0_5_knows() {
    let mut world = add_orders(Script::in_format(9912, 3, 5), 3);
    create(&mut world, &[QueueSetting::LeaseMs(2000)]);
    let retry_for = QueueRequest::Alter(vec![QueueSetting::RetryForMs(1)].into());
    for request in [retry_for, QueueRequest::Rewind { to_ms: 0 }] {
        assert!(matches!(world.ask(1, of_queue(request)), Response::Error(_)));
    }
    ask(&mut world, 1, QueueRequest::Alter(vec![QueueSetting::RetryForMs(0)].into()));
    order(&mut world, b"a");
    let first = only_job(&mut world, 1);
    assert!(counts(&mut world, 1, &first, Verdict::Release));
    assert_eq!(only_job(&mut world, 1).receipt, first.receipt, "a receipt names no lease");
    world.run_ms(3000);
    let QueueResponse::Jobs { jobs, .. } = ask(&mut world, 2, receive(900)) else { panic!() };
    give_up(&mut world, &jobs[0]);
    assert_eq!(letters(&mut world)[0].error.as_str(), "no address");
    let scan = Request::Scan {
        keyspace: "_groups".into(),
        prefix: Vec::new().into(),
        cursor: None,
        limit: 100,
        deletes: true,
        level: Some(Level::Quorum),
    };
    let Response::Page { rows, .. } = world.ask(1, scan) else { panic!("no page") };
    let layouts: Vec<u8> = rows.iter().map(|row| row.version.payload[0]).collect();
    assert_eq!(layouts, [1, 1, 1]);
}
