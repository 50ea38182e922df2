//! The messages and syncs that an operation takes on three nodes.

use starling_sim::Script;
use starling_wire::codec::Blob;
use starling_wire::{Condition, KeyspaceSettings, Layout, Level, Request, Response, Topic};

use crate::support::{write, write_if, written};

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

#[test]
fn a_conditional_write_takes_two_rounds_and_two_syncs_at_each_replica() {
    let mut world = Script::new(1, 3);
    let mut stamp = written(world.ask(1, write_if(b"key", b"value", Condition::Absent))).0;
    let before = (world.messages().0, world.syncs());
    for _ in 0..200 {
        stamp =
            written(world.ask(1, write_if(b"key", b"value", Condition::Version(stamp.into())))).0;
    }
    let (messages, syncs) =
        ((world.messages().0 - before.0) / 200, (world.syncs() - before.1) / 200);
    // Two of the messages pass it to its proposer and back.
    assert!(messages <= 10 && syncs <= 6, "{messages} messages, {syncs} syncs");
}
