//! Clients' writes to a topic go to the partition that has their key's records.

use starling_clock::NodeId;
use starling_core::producers::{Batch, Record};
use starling_sim::Script;
use starling_storage::batch::{Head, NewRecord, Writer};
use starling_wire::{Header, KeyspaceSettings, Layout, Level, Request, Topic};

use crate::support::{settings, write, written};

const PARTITIONS: u32 = 8;

/// Sends a record of a key to a partition, as a producer with its own partitioner does.
fn produce(world: &mut Script, partition: u32, key: &[u8]) {
    let time_ms = world.wall_ms().cast_signed();
    let mut writer = Writer::new(0, time_ms);
    writer.push(NewRecord { offset: 0, time_ms, key: Some(key), value: Some(b"v"), headers: &[] });
    let bytes = writer.finish();
    let head = Head::of(&bytes).expect("it was just written");
    let batch = Batch {
        keyspace: world.core(1).keyspaces().get("clicks").expect("it was created").id,
        partition: Some(partition),
        source: None,
        records: vec![Record::of_batch(u64::from(partition) + 1, &head, bytes)],
        timeout_ms: 5_000,
    };
    let pending = world.produce(1, batch);
    world.run_until(|world| world.produced(pending).is_some());
    assert!(world.produced(pending).is_some_and(Result::is_ok));
}

/// An event at another node would wait for a cut for ever, and so hold back that node's change log.
#[test]
fn a_retry_stores_its_event_only_at_the_homes_of_the_partition_that_has_it() {
    let mut world = Script::new(9930, 5);
    let settings = KeyspaceSettings { partitions: PARTITIONS, ..settings("clicks", 3) };
    let layout = Layout { topic: Some(Topic::new(PARTITIONS)), separator: None };
    world.ask(1, Request::KeyspaceCreateWith { settings, layout });
    world.run_ms(500);
    for partition in 0..PARTITIONS {
        let key = format!("k{partition}").into_bytes();
        produce(&mut world, partition, &key);
        let put = || write("clicks", &key, Some(b"new"), Level::Quorum);
        let first = world.header(5000);
        for id in world.nodes() {
            let attempt = (id - 1).try_into().unwrap();
            let asked = world.send(id, Header { attempt, ..first }, put());
            written(world.wait(asked));
        }
    }
    world.run_ms(5000);
    for id in world.nodes() {
        let core = world.core(id);
        let keyspace = core.keyspaces().get("clicks").unwrap();
        for event in world.replica(id).events.iter().filter(|event| event.keyspace == keyspace.id) {
            let homes = core.cluster().homes(keyspace, event.partition);
            assert!(homes.contains(NodeId(id)), "node {id} has {event:?}");
        }
    }
}
