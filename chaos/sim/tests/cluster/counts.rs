//! The messages and syncs that an operation takes on three nodes.

use starling_sim::Script;
use starling_wire::codec::Blob;
use starling_wire::{
    Condition, Durability, KeyspaceSettings, Layout, Level, QueueRequest, Request, Response, Topic,
    Verdict,
};

use crate::bystanders::follow_orders;
use crate::queues::{KNOWN_MS, ask, counted, create, jobs, of_queue, order, receive, settle};
use crate::support::{proposer_of, settings, write, write_in_if, written};
use crate::transactions::{add_one, bank, in_both};

/// Messages between nodes, and syncs of all nodes. Each is the median of several tries, some of which meet timers.
fn counts(world: &mut Script, request: impl Fn(u8) -> Request) -> [u64; 2] {
    let totals = |world: &Script| [world.messages().0, world.syncs()];
    let mut tries = [Vec::new(), Vec::new()];
    for number in 0..21 {
        let before = totals(world);
        let response = world.ask(1, request(number));
        assert!(!matches!(response, Response::Error(_)), "{response:?}");
        // The third replica may not have answered yet.
        world.run_ms(3);
        for ((tries, after), before) in tries.iter_mut().zip(totals(world)).zip(before) {
            tries.push(after - before);
        }
    }
    tries.map(|mut tries| *tries.select_nth_unstable(10).1)
}

#[test]
fn a_read_asks_one_other_replica_once_however_many_partitions_it_spans() {
    let mut world = Script::new(1, 3);
    let settings = KeyspaceSettings {
        name: "topic".into(),
        replication: 3,
        partitions: 16,
        ..Default::default()
    };
    let layout = Layout { separator: None, topic: Some(Topic::new(16)) };
    world.ask(1, Request::KeyspaceCreateWith { settings, layout });
    world.run_ms(1000);
    for keyspace in ["default", "topic"] {
        for key in 0..100 {
            written(world.ask(1, write(keyspace, &[key], Some(b"value"), Level::All)));
        }
        world.run_ms(1000);
        let (level, key) = (Some(Level::Quorum), |number| Blob(vec![number].into()));
        let get = |it| Request::Get { keyspace: keyspace.into(), key: key(it), at: None, level };
        let range = |it| Request::Range {
            keyspace: keyspace.into(),
            prefix: Blob::default(),
            from: key(it),
            before: None,
            descending: false,
            limit: 10,
            deletes: false,
            level,
        };
        assert_eq!([counts(&mut world, get), counts(&mut world, range)], [[2, 0]; 2], "{keyspace}");
    }
}

#[test]
fn a_put_takes_one_round_and_one_sync_at_each_replica() {
    let put = |key| write("default", &[key], Some(b"value"), Level::Quorum);
    assert_eq!(counts(&mut Script::new(1, 3), put), [4, 3]);
}

/// Three nodes with the keyspace `orders`. Returns them with the proposer of the key `key`.
fn with_orders(conditional_only: bool) -> (Script, u64) {
    let mut world = Script::new(1, 3);
    let settings = KeyspaceSettings { conditional_only, ..settings("orders", 3) };
    world.ask(1, Request::KeyspaceCreate { settings });
    world.run_ms(KNOWN_MS);
    let proposer = proposer_of(&world, "orders", b"key");
    (world, proposer)
}

/// The mean number of messages and syncs of an operation. Timers add a little, which the rounding drops.
fn mean_counts(world: &mut Script, mut operation: impl FnMut(&mut Script)) -> [u64; 2] {
    const TIMES: u64 = 200;
    // The first cut of each log needs reports.
    (0..TIMES).for_each(|_| operation(world));
    let before = [world.messages().0, world.syncs()];
    (0..TIMES).for_each(|_| operation(world));
    [world.messages().0 - before[0], world.syncs() - before[1]].map(|total| total / TIMES)
}

fn counts_of_a_conditional_write(conditional_only: bool) -> [u64; 2] {
    let (mut world, proposer) = with_orders(conditional_only);
    let mut condition = Condition::Absent;
    mean_counts(&mut world, |world| {
        let (stamp, ..) =
            written(world.ask(proposer, write_in_if("orders", b"key", b"v", condition)));
        condition = Condition::Version(stamp.into());
        world.run_ms(2);
    })
}

#[test]
fn a_conditional_write_takes_one_round_in_a_conditional_only_keyspace() {
    assert_eq!(counts_of_a_conditional_write(true), [4, 4]);
}

#[test]
fn a_conditional_write_takes_two_rounds_beside_plain_writes() {
    assert_eq!(counts_of_a_conditional_write(false), [8, 5]);
}

#[test]
fn a_put_reaches_its_consumer_with_one_sync_at_each_replica() {
    let (mut world, proposer) = with_orders(false);
    follow_orders(&mut world, proposer);
    let tries = (0..40).map(|_| {
        let before = [world.messages().0, world.syncs()];
        let mut put = write("orders", b"key", Some(b"v"), Level::Quorum);
        let Request::Write { durability, .. } = &mut put else { unreachable!() };
        *durability = Some(Durability::Interval);
        written(world.ask(proposer, put));
        world.run_ms(3);
        [world.messages().0 - before[0], world.syncs() - before[1]]
    });
    // The first cut needs reports. And in the simulator, an offer often overtakes its put, which costs more.
    // Only tries in which all replicas have synced are complete.
    assert_eq!(tries.skip(20).filter(|[_, syncs]| 3 <= *syncs).min(), Some([8, 3]));
}

#[test]
fn a_job_takes_few_messages_from_its_put_to_its_acknowledgement() {
    let (mut world, proposer) = with_orders(false);
    create(&mut world, &[]);
    let [messages, syncs] = mean_counts(&mut world, |world| {
        let waiting = world.send(proposer, world.header(2_000), of_queue(receive(1_000)));
        written(world.ask(proposer, write("orders", b"key", Some(b"v"), Level::Quorum)));
        let [job] = &jobs(world.wait(waiting))[..] else { panic!("there is one job") };
        assert_eq!(ask(world, proposer, settle(job, Verdict::Done)), counted());
        world.run_ms(2);
    });
    assert!(messages <= 31 && syncs <= 11, "{messages} messages, {syncs} syncs");
}

/// Sixteen workers take the jobs of a backlog one by one, and wait for each acknowledgement.
#[test]
fn workers_that_take_single_jobs_share_their_reads_and_writes() {
    const JOBS: u64 = 1_600;
    let (mut world, _) = with_orders(false);
    create(&mut world, &[]);
    (0..2 * JOBS).for_each(|number| order(&mut world, &number.to_le_bytes()));
    let send = |world: &mut Script, request| world.send(1, world.header(2_000), of_queue(request));
    let one = QueueRequest::Receive { max: 1, wait_ms: 1_000 };
    let before = [world.messages().0, world.syncs()];
    let mut workers: Vec<_> = (0..16).map(|_| send(&mut world, one.clone())).collect();
    let mut done = 0;
    while done < JOBS {
        let answered = |world: &Script| workers.iter().position(|it| world.answer(*it).is_some());
        world.run_until(|world| answered(world).is_some());
        let worker = answered(&world).expect("one was answered");
        let request = match world.wait(workers[worker]) {
            Response::Queue(answer) if answer == counted() => {
                done += 1;
                one.clone()
            }
            answer => settle(&jobs(answer)[0], Verdict::Done),
        };
        workers[worker] = send(&mut world, request);
    }
    let [messages, syncs] = [world.messages().0 - before[0], world.syncs() - before[1]];
    assert!(messages < 8 * JOBS && 2 * syncs < 3 * JOBS, "{messages} messages, {syncs} syncs");
}

#[test]
fn a_transfer_across_two_logs_takes_few_messages() {
    let mut world = bank(1);
    world.set_round_trip_ms(0);
    let [messages, syncs] = mean_counts(&mut world, |world| {
        assert!(matches!(world.ask(1, in_both(&add_one())), Response::Transacted { .. }));
        world.run_ms(4);
    });
    assert!(messages <= 40 && syncs <= 24, "{messages} messages, {syncs} syncs");
}

/// Each of 64 clients writes again as soon as it is answered.
#[test]
fn the_logs_of_a_busy_proposer_share_their_rounds() {
    const WRITES: u64 = 6_400;
    let (mut world, _) = with_orders(true);
    let send = |world: &mut Script, number: u64| {
        let key = number.to_le_bytes();
        let write = write_in_if("orders", &key, b"v", Condition::Absent);
        world.send(proposer_of(world, "orders", &key), world.header(2_000), write)
    };
    let before = [world.messages().0, world.syncs()];
    let mut clients: Vec<_> = (0..64).map(|number| send(&mut world, number)).collect();
    for number in 64..WRITES {
        let answered = |world: &Script| clients.iter().position(|it| world.answer(*it).is_some());
        world.run_until(|world| answered(world).is_some());
        let client = answered(&world).expect("one was answered");
        written(world.wait(clients[client]));
        clients[client] = send(&mut world, number);
    }
    let [messages, syncs] = [world.messages().0 - before[0], world.syncs() - before[1]];
    assert!(messages < WRITES / 2 && syncs < WRITES / 2, "{messages} messages, {syncs} syncs");
}
