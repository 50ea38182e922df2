//! The logs of partitions outlast their disks, and a subscription follows a change log.

use std::sync::Arc;

use starling_core::executor::{Predecessor, Successor, find_predecessors};
use starling_core::peer::PeerMessage;
use starling_core::peer::logs::LogQuery;
use starling_sim::Script;
use starling_storage::LogId;
use starling_wire::codec::Blob;
use starling_wire::{
    ChangesCursor, ChangesFrom, ChangesItem, ChangesRequest, ErrorCode, Level, Request, Response,
};

use crate::support::{put, settings, write, written};

/// While nothing is written, the logs do not grow.
#[test]
fn logs_go_on_after_all_disks_of_an_idle_cluster_were_replaced_in_turn() {
    let mut world = Script::new(27, 3);
    let create = |world: &mut Script, name, replication| {
        let request = Request::KeyspaceCreate { settings: settings(name, replication) };
        assert!(matches!(world.ask(1, request), Response::KeyspaceCreated { nodes: 3 }));
    };
    create(&mut world, "single", 1);
    written(put(&mut world, 1, b"before", b"value", Level::All));
    world.run_ms(2_000);
    for id in 1..=3 {
        world.replace_disk(id);
        world.start(id);
        world.run_ms(10_000);
        assert!(world.core(id).disks().is_complete(), "node {id}");
    }
    create(&mut world, "later", 3);
    for number in 0..40u8 {
        for keyspace in ["default", "later", "single"] {
            written(world.ask(1, write(keyspace, &[number], Some(b"value"), Level::Quorum)));
        }
    }
    world.run_ms(5_000);
    let logged = (1..=3).map(|id| {
        let logs = world.replica(id).logs;
        logs.values().map(|slice| slice.events.len()).sum::<usize>()
    });
    assert_eq!(logged.sum::<usize>(), 3 * (41 + 40) + 40);
}

/// Node 2 votes for a cut of several pages, misses the decision, and begins to copy it. Node 3 is far behind.
#[test]
fn a_log_goes_on_if_the_last_voter_was_catching_up_when_its_source_was_lost() {
    let mut world = Script::new(29, 3);
    let stall = |world: &mut Script, sender, selects: fn(&LogQuery) -> bool| {
        world.stall(move |from, _, message| match message {
            Some(PeerMessage::Logs { requests, .. }) => {
                from == sender && requests.iter().any(selects)
            }
            _ => false,
        })
    };
    let logged = |world: &Script, id| {
        world.replica(id).logs.values().map(|slice| slice.events.len()).sum::<usize>()
    };
    world.isolate(3);
    written(put(&mut world, 1, b"key", b"first", Level::Quorum));
    world.run_ms(3_000);

    let [first, second] = [1, 2].map(|id| stall(&mut world, id, |_| true));
    for _ in 0..8 {
        written(put(&mut world, 1, b"key", &vec![7; 100_000], Level::Quorum));
    }
    world.run_ms(3_000);
    stall(&mut world, 1, |it| {
        matches!(it, LogQuery::Decide { .. } | LogQuery::Join { decided: (2.., _), .. })
    });
    world.deliver(first);
    world.run_ms(15_000);
    assert_eq!([1, 2].map(|id| logged(&world, id)), [9, 1]);
    stall(&mut world, 2, |it| matches!(it, LogQuery::Read { from: 2.., .. }));
    world.deliver(second);
    world.run_ms(15_000);
    assert!(1 < logged(&world, 2));

    world.replace_disk(1);
    world.lose_stalled();
    world.heal();
    world.start(1);
    world.run_ms(5_000);
    written(put(&mut world, 2, b"key", b"last", Level::Quorum));
    world.run_ms(30_000);
    assert_eq!([1, 2, 3].map(|id| logged(&world, id)), [10; 3]);
}

/// No disk remembers how it voted.
#[test]
fn logs_go_on_after_a_cluster_has_moved() {
    let mut world = Script::new(28, 3);
    for number in 0..40u8 {
        written(put(&mut world, 1, &[number], b"value", Level::All));
    }
    world.run_ms(2_000);
    (1..=3).for_each(|id| world.move_disk(id));
    (1..=3).for_each(|id| world.start(id));
    world.run_ms(5_000);
    for number in 40..80u8 {
        written(put(&mut world, 1, &[number], b"value", Level::All));
    }
    world.run_ms(2_000);
    for id in 1..=3 {
        let logs = world.replica(id).logs;
        assert_eq!(logs.values().map(|slice| slice.events.len()).sum::<usize>(), 80);
    }
}

/// Nodes 1 and 2 decide cuts that node 3 misses. Node 2 gets a new disk, and is left alone with node
/// 3 as soon as it is complete. Returns whether the logs then ever differ at an offset.
fn forks_after_a_lost_vote() -> bool {
    (0..40).step_by(10).any(|ms| {
        let mut world = Script::new(38, 3);
        let write_all = |world: &mut Script, id, payload: &[u8]| {
            for key in 0..32 {
                put(world, id, &[key], payload, Level::One);
            }
            world.run_ms(3_000);
        };
        world.isolate(3);
        write_all(&mut world, 1, b"first");
        world.replace_disk(2);
        world.heal();
        world.cut(1, 3);
        world.start(2);
        assert!((0..10_000).any(|_| {
            world.run_ms(1);
            world.core(2).disks().is_complete()
        }));
        world.run_ms(ms);
        world.isolate(1);
        write_all(&mut world, 3, b"second");
        let (one, other) = (world.replica(1).logs, world.replica(3).logs);
        one.iter().filter_map(|(id, log)| Some((log, other.get(id)?))).any(|(one, other)| {
            let mut pairs = one.events.iter().zip(&other.events);
            pairs.any(|(one, other)| one.change.event.stamp != other.change.event.stamp)
                || (one.end.cuts == other.end.cuts && one.end.next != other.end.next)
        })
    })
}

#[test]
fn a_new_disk_does_not_vote_on_cuts_that_the_lost_one_has_decided() {
    assert!(!forks_after_a_lost_vote());
}

#[test]
fn a_subscription_follows_what_the_node_applies() {
    let mut world = Script::new(13, 3);
    written(put(&mut world, 1, b"a1", b"value", Level::All));
    let request = ChangesRequest {
        keyspace: Some("default".into()),
        prefix: Blob::from(b"a".to_vec()),
        partitions: None,
        from: ChangesFrom::Oldest,
        follow: true,
    };
    let follower = world.subscribe(2, request.clone());
    for key in [b"b1", b"a2", b"a3"] {
        written(put(&mut world, 3, key, b"value", Level::All));
    }
    // A consumer may be busy with each batch for nearly half a second.
    world.run_ms(2_000);
    let keys = |items: &[Arc<ChangesItem>]| -> Vec<Vec<u8>> {
        let batch = |item: &Arc<ChangesItem>| match &**item {
            ChangesItem::Batch { changes, .. } => {
                changes.iter().map(|change| change.key.to_vec()).collect()
            }
            _ => Vec::new(),
        };
        items.iter().flat_map(batch).collect()
    };
    assert_eq!(keys(world.items(follower)), [b"a1", b"a2", b"a3"]);
    let reader = world.subscribe(2, ChangesRequest { follow: false, ..request.clone() });
    world.run_ms(2_000);
    assert_eq!(keys(world.items(reader)), [b"a1", b"a2", b"a3"]);
    assert!(matches!(
        **world.items(reader).last().unwrap(),
        ChangesItem::End { next: ChangesCursor { sequence: 5, .. } }
    ));
    let lost = world.subscribe(2, ChangesRequest { keyspace: Some("nowhere".into()), ..request });
    world.run_ms(50);
    let last = world.items(lost).last().unwrap();
    assert!(
        matches!(&**last, ChangesItem::Error(error) if error.code == ErrorCode::KeyspaceUnknown)
    );
}

#[test]
fn an_event_has_replaced_only_what_consumers_got_before_it() {
    let mut world = Script::new(9920, 3);
    world.ask(1, Request::KeyspaceCreate { settings: settings("rows", 3) });
    world.run_ms(500);
    let put = |world: &mut Script, id, value: &[u8], level| {
        let (stamp, ..) = written(world.ask(id, write("rows", b"k", Some(value), level)));
        world.run_ms(3000);
        stamp
    };
    world.isolate(3);
    put(&mut world, 3, b"late", Level::One);
    let first = put(&mut world, 1, b"first", Level::Quorum);
    world.heal();
    world.run_ms(10_000);
    let second = put(&mut world, 1, b"second", Level::All);

    let core = world.core(1);
    let keyspace = core.keyspaces().get("rows").unwrap();
    let partition = core.cluster().partitioning(keyspace).ring_partition_of(b"k");
    let log = LogId { keyspace: keyspace.id, partition };
    let view = world.storage(1).view();
    let events = view.log(log, 0, 10, 1 << 20).unwrap().events;
    let values: Vec<_> = events.iter().map(|logged| &logged.change.event.payload).collect();
    assert_eq!(values, ["first", "late", "second"]);
    let successors = [(first, 0), (second, 2)].map(|(stamp, offset)| Successor {
        key: "k".into(),
        stamp,
        offset,
        created: keyspace.created,
    });
    let found = find_predecessors(&view, log, &successors, 1 << 20).unwrap();
    assert!(
        matches!(&found[..], [Predecessor::Nothing, Predecessor::InLog(event)] if event.stamp == first),
        "{found:?}"
    );
}
