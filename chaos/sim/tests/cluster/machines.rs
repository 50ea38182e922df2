//! Whole zones fail, as when several nodes share a machine.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use bytes::Bytes;
use starling_clock::NodeId;
use starling_core::outage::Outage;
use starling_core::producers::{Batch, Record, Rejected, Source};
use starling_sim::Script;
use starling_sim::scale::{DATA, Size, chatter, filled, sides, zone_of};
use starling_sim::workload::key_of;
use starling_storage::{Action, RequestId};
use starling_wire::{Level, Request, Response, RingEdit};

fn cluster(seed: u64, nodes: u64, partitions: u32) -> Script {
    filled(seed, Size { nodes, partitions, keyspaces: 2, keys: 200 })
}

/// The nodes of the zone of node 3.
fn third_zone(world: &Script) -> Vec<u64> {
    world.nodes().filter(|&id| zone_of(id) == zone_of(3)).collect()
}

/// Node 1 takes a batch of a producer that numbers its records.
fn produce(world: &mut Script, numbers: std::ops::Range<u64>) -> Result<(), Rejected> {
    let record = |sequence| Record {
        request: RequestId { client: 7, sequence },
        key: format!("produced-{sequence}").into(),
        action: Action::Put,
        attributes: Bytes::new(),
        payload: Bytes::from_static(b"value"),
    };
    let keyspace = world.core(1).keyspaces().get(DATA).unwrap().id;
    let (source, records) = (Some(Source { id: 7, epoch: 0 }), numbers.map(record).collect());
    let pending =
        world.produce(1, Batch { keyspace, partition: None, source, records, timeout_ms: 5_000 });
    world.run_until(|world| world.produced(pending).is_some());
    world.produced(pending).unwrap().clone().map(drop)
}

fn assert_all_keys(world: &mut Script, level: Level) {
    for key in (0..200).map(key_of) {
        let request =
            Request::Get { keyspace: DATA.into(), key: key.into(), at: None, level: Some(level) };
        let answer = world.ask(1, request);
        assert!(matches!(answer, Response::Value { version: Some(_) }), "{answer:?}");
    }
}

#[test]
fn a_producer_learns_of_its_gap_while_a_machine_is_down() {
    let mut world = cluster(1, 9, 32);
    produce(&mut world, 0..3).unwrap();
    for id in third_zone(&world) {
        world.crash(id);
    }
    world.run_ms(8_000);
    assert_eq!(produce(&mut world, 6..9), Err(Rejected::OutOfOrder));
    produce(&mut world, 3..6).unwrap();
}

#[test]
fn the_nodes_of_a_machine_repair_their_storage_together_and_machines_take_turns() {
    let outage =
        |world: &Script, id| Outage::of(world.core(id).cluster(), world.core(id).keyspaces());
    let world = cluster(2, 6, 32);
    assert_eq!(outage(&world, 3), Outage { needs: [1, 2, 4, 5].map(NodeId).into(), turn: 0 });
    assert_eq!(outage(&world, 6), outage(&world, 3));
    assert_eq!([1, 2].map(|id| outage(&world, id).turn), [1, 2]);
    // One zone has half of the voters.
    let world = cluster(2, 4, 32);
    assert_eq!(outage(&world, 4), Outage { needs: [1, 2, 3].map(NodeId).into(), turn: 3 });
}

/// The cluster serves without a zone, gets it back with empty disks, and then changes its ring.
fn loses_a_zone_and_changes(seed: u64, nodes: u64, partitions: u32) {
    let mut world = cluster(seed, nodes, partitions);
    let idle = chatter(&mut world, 5);
    // After their start, nodes compare the data that they share. Pings are bounded from 17 members on.
    assert!(idle.messages <= 4 * nodes && idle.gossip <= 200, "{idle:?}");
    let zone = third_zone(&world);
    for &id in &zone {
        world.crash(id);
    }
    assert_all_keys(&mut world, Level::Quorum);
    world.run_ms(15_000);
    produce(&mut world, 0..50).unwrap();
    for &id in &zone {
        world.replace_disk(id);
        world.start(id);
    }
    let is_back = |world: &Script, id: u64| world.is_up(id) && world.core(id).disks().is_complete();
    world.run_until(|world| zone.iter().all(|&id| is_back(world, id)));
    world.run_ms(2_000);
    assert_all_keys(&mut world, Level::All);

    let new = world.join(zone_of(nodes + 1));
    world.settle();
    world.edit(1, RingEdit::Add { nodes: vec![NodeId(new).into()].into(), replication: None });
    world.edit(1, RingEdit::Remove { nodes: vec![NodeId(2).into()].into(), dead: false });
    world.settle();
    let homes: Vec<NodeId> = sides(&world, 1).into_iter().flat_map(|it| it.old).collect();
    assert!(homes.contains(&NodeId(new)) && !homes.contains(&NodeId(2)));
    assert_all_keys(&mut world, Level::All);
}

#[test]
fn twelve_nodes_lose_a_zone_and_change_their_ring() {
    loses_a_zone_and_changes(3, 12, 64);
}

mod soak {
    #[test]
    fn two_hundred_nodes_lose_a_zone_and_change_their_ring() {
        let seed = std::env::var("STARLING_SEED").map_or(4, |seed| seed.parse().unwrap());
        super::loses_a_zone_and_changes(seed, 200, 1_024);
    }
}
