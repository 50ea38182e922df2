//! [`measure`]: what it costs to add one node to a large simulated ring in three zones, and [`chatter`]:
//! what its nodes send while they are idle.
//!
//! The nodes have the limits of real ones, and nothing goes wrong.

use bytes::Bytes;
use starling_clock::NodeId;
use starling_ring::{Epoch, Member, Partitions};
use starling_wire::{Action, KeyspaceSettings, Level, Request, Response, RingEdit, RingPhase};

use crate::Script;
use crate::clients::wire;
use crate::history::{Command, Sides};
use crate::workload::key_of;

/// The keyspace with the data. It has three replicas.
pub const DATA: &str = "data";
const ZONES: [&str; 3] = ["a", "b", "c"];
/// Writes in flight: more would fill the short queues of simulated links.
const WRITERS: u8 = 3;
const PAYLOAD: [u8; 1_000] = [7; 1_000];

/// A cluster.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// Its nodes before the change; at least three.
    pub nodes: u64,
    /// The partitions of its ring, and of [`DATA`].
    pub partitions: u32,
    /// Its keyspaces, at least [`DATA`] and `default`. The others are empty, with 16 partitions.
    pub keyspaces: usize,
    /// The keys of [`DATA`], each with a value of 1,000 bytes.
    pub keys: u64,
}

/// What a change has cost.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// Replicas of partitions of [`DATA`] that have moved.
    pub replicas: u64,
    /// The new node's fair share of them: the fewest that balance its zone.
    pub replicas_min: u64,
    /// The bytes that all nodes have copied.
    pub bytes: u64,
    /// The new node's fair share of the keys and values.
    pub bytes_min: u64,
    /// Messages between nodes from the command until the ring is stable, without gossip.
    pub messages: u64,
    /// Those of them that are about the ring.
    pub ring_messages: u64,
    /// Bytes of the agreed value while the change is under way.
    pub value_bytes: usize,
    /// Simulated time from the command until the switch, in milliseconds.
    pub change_ms: u64,
    /// The part of it in the joint epoch.
    pub joint_ms: u64,
}

/// Fills a cluster, adds a node, and returns the cluster with the cost of that.
///
/// # Panics
/// If a request fails, or the change does not end.
pub fn measure(seed: u64, size: Size) -> (Script, Cost) {
    let mut script = filled(seed, size);
    let zone = zone_of(size.nodes + 1);
    let new = script.join(zone);
    script.settle();
    let (before, began_us) = (script.messages(), script.now_us());
    script.edit(1, RingEdit::Add { nodes: vec![NodeId(new).into()].into(), replication: None });
    let value_bytes = script.core(1).keyspaces().encode().len();
    let sides = sides(&script, 1);
    let moved = sides.iter().flat_map(|it| it.new.iter().filter(|node| !it.old.contains(node)));
    let replicas = moved.count() as u64;
    script.run_until_phase(RingPhase::Joint);
    let joint_us = script.now_us();
    let copied = script.nodes().map(|id| script.core(id).ring_progress().bytes_copied).sum();
    script.run_until_phase(RingPhase::Stable);
    let switched_us = script.now_us();
    script.settle();
    let (after, in_zone) = (script.messages(), (1..=new).filter(|it| zone_of(*it) == zone).count());
    let bytes: usize = (0..size.keys).map(|key| key_of(key).len() + PAYLOAD.len()).sum();
    let cost = Cost {
        replicas,
        replicas_min: u64::from(size.partitions).div_ceil(in_zone as u64),
        bytes: copied,
        bytes_min: (bytes / in_zone) as u64,
        messages: after.0 - before.0,
        ring_messages: after.1 - before.1,
        value_bytes,
        change_ms: (switched_us - began_us) / 1000,
        joint_ms: (switched_us - joint_us) / 1000,
    };
    (script, cost)
}

/// What each node of an idle cluster sends in a second, on average.
#[derive(Clone, Copy, Debug)]
pub struct Chatter {
    /// Messages, without gossip.
    pub messages: u64,
    /// Packets of gossip.
    pub gossip: u64,
}

/// Lets a cluster idle for this many seconds, and counts what it sends.
pub fn chatter(script: &mut Script, seconds: u64) -> Chatter {
    let before = (script.messages().0, script.gossip_packets());
    script.run_ms(1_000 * seconds);
    let each = |count: u64| count.div_ceil(seconds * script.nodes().count() as u64);
    Chatter {
        messages: each(script.messages().0 - before.0),
        gossip: each(script.gossip_packets() - before.1),
    }
}

/// The replicas of each partition of [`DATA`], as a running node sees them.
pub fn sides(script: &Script, id: u64) -> Vec<Sides> {
    let core = script.core(id);
    let logs = core.cluster().placements(core.keyspaces());
    let logs = logs.filter(|it| it.keyspace.settings.name.as_str() == DATA);
    logs.map(|it| Sides { old: it.old.to_vec(), new: it.new.to_vec() }).collect()
}

/// The zone of a node.
pub fn zone_of(id: u64) -> &'static str {
    ZONES[usize::try_from(id % 3).expect("it is small")]
}

/// A cluster with an even placement, whose keyspace [`DATA`] has its keys.
///
/// # Panics
/// If a request fails.
pub fn filled(seed: u64, Size { nodes, partitions, keyspaces, keys }: Size) -> Script {
    let member = |id| Member { node: NodeId(id), zone: zone_of(id).to_owned(), weight: 1 };
    let ring = Partitions::new(partitions).expect("a power of two");
    let epoch = Epoch::new(1, ring, (1..=nodes).map(member).collect()).expect("they are distinct");
    let mut script = Script::as_shipped(seed, epoch.evenly());
    let others = (2..keyspaces).map(|number| (format!("keyspace-{number}"), 16));
    for (name, partitions) in others.chain([(DATA.to_owned(), partitions)]) {
        let name = name.into();
        let settings = KeyspaceSettings { name, replication: 3, partitions, ..Default::default() };
        let created = script.ask(1, Request::KeyspaceCreate { settings });
        assert!(matches!(created, Response::KeyspaceCreated { .. }), "{created:?}");
    }
    script.run_ms(100);
    for first in (0..keys).step_by(WRITERS.into()) {
        let put = |key: u64| {
            let command = Command::Write {
                key: key_of(key),
                action: Action::Put,
                payload: Bytes::from_static(&PAYLOAD),
                level: Some(Level::All),
                durability: None,
                condition: None,
            };
            script.send(key % nodes + 1, script.header(5_000), wire(DATA, &command))
        };
        for pending in (first..keys.min(first + u64::from(WRITERS))).map(put).collect::<Vec<_>>() {
            let written = script.wait(pending);
            assert!(matches!(written, Response::Written { .. }), "{written:?}");
        }
    }
    script.run_ms(1_000);
    script
}
