//! Tombstones go once all replicas agree, and deleted keys stay deleted.

use starling_clock::{NodeId, Stamp};
use starling_sim::Script;
use starling_sim::plan::FaultKind;
use starling_storage::Action as StoredAction;
use starling_wire::{Condition, KeyspaceSettings, Level, Request, Response};

use crate::support::{NOTICED_MS, forget_job, settings, with_queue, write, write_if, written};

#[test]
fn deletes_leave_no_trace_once_all_replicas_agree() {
    let mut world = Script::new(10, 3);
    let queue = KeyspaceSettings { history_versions_max: Some(1), ..settings("queue", 3) };
    let created = world.ask(1, Request::KeyspaceCreate { settings: queue });
    assert!(matches!(created, Response::KeyspaceCreated { nodes: 3 }), "{created:?}");
    let kept = written(world.ask(1, write("queue", b"kept", Some(b"value"), Level::All)));
    world.crash(3);
    world.run_ms(NOTICED_MS);
    for n in 0..1_000_u32 {
        for payload in [Some(&b"value"[..]), None] {
            written(world.ask(1, write("queue", &n.to_be_bytes(), payload, Level::Quorum)));
        }
    }
    world.run_ms(5_000);
    for id in 1..=2 {
        let events = world.replica(id).events;
        let deletes = events.iter().filter(|event| event.action == StoredAction::Delete);
        assert_eq!(deletes.count(), 1_000, "node 3 may lack some of what node {id} has");
    }
    world.start(3);
    world.run_ms(10_000);
    for id in 1..=3 {
        let stamps: Vec<Stamp> = world.replica(id).events.iter().map(|it| it.stamp).collect();
        assert_eq!(stamps, [kept.0], "node {id}");
    }
}

/// Its proposer crashes at each moment of a conditional write, and nothing is written afterwards.
#[test]
fn an_abandoned_cut_does_not_keep_tombstones_for_ever() {
    for (id, ms) in (1..=3).flat_map(|id| (0..75).step_by(6).map(move |ms| (id, ms))) {
        let mut world = Script::new(37, 3);
        let slow = world.begin(FaultKind::SlowDisk { node: NodeId(id % 3 + 1), factor: 32 });
        world.send(id, world.header(5_000), write_if(b"item", b"sold", Condition::Absent));
        world.run_ms(ms);
        world.crash(id);
        world.end(slow);
        world.start(id);
        let since_ms = world.wall_ms() + 1_000;
        world.run_ms(10_000);
        let floors = world.storage(id).tombstone_floors();
        // One for each partition of the ring.
        assert_eq!(floors.len(), 32, "node {id} after {ms} ms");
        for floor in floors {
            let floor_ms = floor.collected.time.physical_ms();
            assert!(since_ms < floor_ms, "node {id} after {ms} ms: {floor:?}");
        }
    }
}

#[test]
fn a_dropped_keyspace_with_more_replicas_does_not_keep_the_tombstones_of_others() {
    let mut world = Script::new(38, 5);
    world.ask(1, Request::KeyspaceCreate { settings: settings("wide", 5) });
    for n in 0..50_u32 {
        written(world.ask(1, write("wide", &n.to_be_bytes(), Some(b"value"), Level::All)));
    }
    let dropped = world.ask(1, Request::KeyspaceDrop { name: "wide".into(), id: None });
    assert!(matches!(dropped, Response::KeyspaceDropped { nodes: 5 }), "{dropped:?}");
    let since_ms = world.wall_ms() + 1_000;
    world.run_ms(10_000);
    for id in world.nodes() {
        let floors = world.storage(id).tombstone_floors();
        assert_eq!(floors.len(), 32, "node {id}");
        for floor in floors {
            assert!(since_ms < floor.collected.time.physical_ms(), "node {id}: {floor:?}");
        }
    }
}

#[test]
fn a_new_disk_takes_no_deleted_key_from_a_restored_backup() {
    let mut world = with_queue(34);
    written(world.ask(1, write("queue", b"job", Some(b"x"), Level::All)));
    let backup = world.back_up(3);
    forget_job(&mut world);
    world.crash(3);
    world.restore_disk(3, backup);
    world.replace_disk(2);
    world.start(2);
    world.start(3);
    assert!((0..5_000).any(|_| {
        world.run_ms(1);
        world.core(3).disks().is_admitted()
    }));
    // Node 2 copies from the backup before that has learned of the delete.
    world.cut(1, 3);
    world.run_ms(5_000);
    assert!(world.core(2).disks().is_complete());
    world.heal();
    world.run_ms(10_000);
    for id in world.nodes() {
        let newest = world.replica(id).events.into_iter().max_by_key(|event| event.stamp);
        assert!(newest.is_none_or(|event| event.action == StoredAction::Delete), "node {id}");
    }
}
