//! The encoding of a [`Ring`] for gossip and disk. Numbers are little-endian and have 8 bytes,
//! unless the table says otherwise. A list begins with its length, and a text with its size, in 4
//! bytes. An optional field is a list of at most one element.
//!
//! | field | meaning |
//! |---|---|
//! | id, origin, epoch | |
//! | partitions | of the ring, 4 bytes |
//! | current layout | list of node, seat, weight (4 bytes), zone; list of keyspace, replication (1 byte) |
//! | target | optional; as the current layout |
//! | deferred | list of keyspace, replication (1 byte) |
//! | disks | optional; their digest, in a joint epoch |
//! | target since, layout since | epochs |
//! | members | list of node, weight (4 bytes), leaving (1 byte), zone, address |
//! | dead, removed, set by hand | lists of nodes, nodes and keyspaces |
//! | throttle | when it was set (a stamp); optional bytes per second |
//! | recovered | optional epoch |
//! | placements | only if a layout is even: for the current one and for any target, the size (4 bytes) and the encoding of its [`Placement`] |

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_event::{DecodeError, KeyspaceId, Reader};
use starling_ring::{Epoch, Partitions, Placement};

use super::{Member, Ring, Target};
use crate::base::fields::Writer;

type Replication = BTreeMap<KeyspaceId, u8>;

const BAD_LAYOUT: DecodeError = DecodeError::Corrupt("layout");

impl Ring {
    /// Encodes the ring for gossip and disk.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::default();
        out.u64(self.id).u64(self.origin).u64(self.epoch());
        out.u32(self.current.partitions().count());
        write_layout(&mut out, &self.current, &self.replication);
        out.list(&self.target, |out, it| write_layout(out, &it.nodes, &it.replication));
        write_replication(&mut out, &self.deferred);
        out.numbers(self.joint_disks).u64(self.target_since).u64(self.layout_since);
        out.list(&self.members, |out, (node, it)| {
            out.u64(node.0).u32(it.weight).u8(it.is_leaving.into());
            out.bytes(it.zone.as_bytes()).bytes(it.address.as_bytes());
        });
        out.numbers(self.dead.iter().map(|node| node.0));
        out.numbers(self.removed.iter().map(|node| node.0));
        out.numbers(self.set_by_hand.iter().map(|keyspace| keyspace.0));
        out.stamp(self.throttle.0).numbers(self.throttle.1).numbers(self.recovered);
        let placements = || [&self.current].into_iter().chain(self.target()).map(Epoch::placement);
        if placements().any(Placement::is_even) {
            placements().for_each(|placement| _ = out.bytes(&placement.encode()));
        }
        out.0
    }

    /// Reverses [`Self::encode`]; `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let ring = Self::read(&mut Reader(bytes)).ok()?;
        (ring.is_valid() && ring.encode() == bytes).then_some(ring)
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (id, origin, epoch) = (from.u64()?, from.u64()?, from.u64()?);
        let partitions = Partitions::new(from.u32()?).map_err(|_| BAD_LAYOUT)?;
        let (current, replication) = read_layout(from, epoch, partitions)?;
        let target = |from: &mut Reader<'_>| {
            let (nodes, replication) = read_layout(from, epoch, partitions)?;
            Ok(Target { nodes, replication })
        };
        let member = |from: &mut Reader<'_>| {
            let (node, weight, is_leaving) = (NodeId(from.u64()?), from.u32()?, from.u8()? == 1);
            Ok((node, Member { zone: from.text()?, address: from.text()?, weight, is_leaving }))
        };
        let mut ring = Self {
            id,
            origin,
            current,
            replication,
            target: from.optional(target)?,
            deferred: read_replication(from)?,
            joint_disks: from.optional(Reader::u64)?,
            target_since: from.u64()?,
            layout_since: from.u64()?,
            members: from.list(member)?,
            dead: from.list(|from| from.u64().map(NodeId))?,
            removed: from.list(|from| from.u64().map(NodeId))?,
            set_by_hand: from.list(|from| from.u64().map(KeyspaceId))?,
            throttle: (from.stamp()?, from.optional(Reader::u64)?),
            recovered: from.optional(Reader::u64)?,
        };
        if !from.0.is_empty() {
            let target = ring.target.as_mut().map(|target| &mut target.nodes);
            for layout in [&mut ring.current].into_iter().chain(target) {
                let size = from.u32()? as usize;
                let placement = from.0.split_off(..size).and_then(Placement::decode);
                *layout = placement.and_then(|it| layout.clone().placed(it)).ok_or(BAD_LAYOUT)?;
            }
        }
        Ok(ring)
    }
}

fn write_layout(out: &mut Writer, nodes: &Epoch, replication: &Replication) {
    out.list(nodes.members().iter().zip(nodes.seats()), |out, (it, seat)| {
        out.u64(it.node.0).u64(seat.0).u32(it.weight).bytes(it.zone.as_bytes());
    });
    write_replication(out, replication);
}

fn write_replication(out: &mut Writer, replication: &Replication) {
    out.list(replication, |out, (keyspace, n)| _ = out.u64(keyspace.0).u8(*n));
}

fn read_layout(
    from: &mut Reader<'_>,
    epoch: u64,
    partitions: Partitions,
) -> Result<(Epoch, Replication), DecodeError> {
    let mut seats = BTreeMap::new();
    let members = from.list(|from| {
        let node = NodeId(from.u64()?);
        seats.insert(node, NodeId(from.u64()?));
        Ok(starling_ring::Member { node, weight: from.u32()?, zone: from.text()? })
    })?;
    let nodes = Epoch::new(epoch, partitions, members).map_err(|_| BAD_LAYOUT)?;
    let nodes = nodes.seated(|node| seats[&node]).map_err(|_| BAD_LAYOUT)?;
    Ok((nodes, read_replication(from)?))
}

fn read_replication(from: &mut Reader<'_>) -> Result<Replication, DecodeError> {
    from.list(|from| Ok((KeyspaceId(from.u64()?), from.u8()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::page;

    #[test]
    fn the_page_has_the_ring() {
        let (node, zone) = (NodeId(7), "a".to_owned());
        let storing = vec![starling_ring::Member { node, zone: zone.clone(), weight: 2 }];
        let nodes = Epoch::new(6, Partitions::new(16).unwrap(), storing).unwrap();
        let nodes = nodes.seated(|_| NodeId(3)).unwrap();
        let replication = Replication::from([(KeyspaceId(258), 1)]);
        let member = Member { address: "db:7400".to_owned(), zone, weight: 2, is_leaving: false };
        let ring = Ring {
            id: 11,
            origin: 12,
            current: nodes.clone(),
            replication: replication.clone(),
            target: Some(Target { nodes, replication }),
            deferred: [(KeyspaceId(259), 3)].into(),
            joint_disks: Some(13),
            target_since: 5,
            layout_since: 4,
            members: [(node, member)].into(),
            dead: [NodeId(8)].into(),
            removed: [NodeId(3)].into(),
            set_by_hand: [KeyspaceId(260)].into(),
            throttle: (page::stamp("1000.2@7"), Some(4096)),
            recovered: Some(2),
        };
        page::check(&["Ring prefix"], &Writer::default().u8(4).bytes(&ring.encode()).0);

        let (hashed, mut rebalancing) = (ring.encode(), ring);
        let target = rebalancing.target.as_mut().unwrap();
        target.nodes = target.nodes.clone().evenly();
        assert_eq!(rebalancing.encode(), [&hashed[..], &[0, 0, 0, 0, 1, 0, 0, 0, 1]].concat());
        assert_eq!(Ring::decode(&rebalancing.encode()), Some(rebalancing));
    }
}
