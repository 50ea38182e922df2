//! [`Placement`]: the method by which an epoch's partitions get their replicas.
//!
//! Hashes alone cannot both spread each keyspace evenly and move few replicas when the members
//! change. So an even placement depends on the layouts that came before: it levels the hashed
//! placement of the first one, and levels that result again for each later one. Only the
//! differences between the layouts are kept.
//!
//! The encoding is empty for [`Placement::Hashed`]. Otherwise it is a byte 1 and then the changes,
//! oldest first. Each change has the number of added seats (u16) and those seats (u64), then the
//! number of removed members (u16), and for each its seat (u64), weight (u16), the size of its
//! zone's name (u8) and that name. Numbers are little-endian.

use starling_clock::NodeId;

use crate::Member;

/// The largest encoding, in bytes: about a thousand changes of one node each. The change that would
/// exceed it begins afresh from hashes, and so moves more replicas than it has to.
pub const PLACEMENT_SIZE_MAX: usize = 16 << 10;

const EVEN: u8 = 1;

/// How partitions get their replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// By the hash ring alone, which bounds only a member's share of the whole ring. Clusters that
    /// began before data format 5 have this one until they are rebalanced.
    #[default]
    Hashed,
    /// Every keyspace is spread evenly.
    Even(History),
}

/// The changes of the members since a placement became even.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History(pub(crate) Vec<Change>);

/// The difference between two layouts, whose members are named after their seats. A member that got
/// another zone or weight is in both lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    added: Vec<NodeId>,
    removed: Vec<Member>,
}

impl Change {
    /// The difference between two sorted lists of members; `None` if they are equal.
    pub(crate) fn between(before: &[Member], after: &[Member]) -> Option<Self> {
        let lacks = |members: &[Member], member: &Member| {
            let found = members.binary_search_by_key(&member.node, |it| it.node);
            !found.is_ok_and(|at| members[at] == *member)
        };
        let added = after.iter().filter(|it| lacks(before, it)).map(|it| it.node).collect();
        let removed = before.iter().filter(|it| lacks(after, it)).cloned().collect();
        (before != after).then_some(Self { added, removed })
    }

    /// The members before this change, in no particular order.
    pub(crate) fn undo(&self, after: &[Member]) -> Vec<Member> {
        let kept = after.iter().filter(|member| !self.added.contains(&member.node));
        kept.chain(&self.removed).cloned().collect()
    }
}

impl Placement {
    /// An even placement without earlier layouts.
    pub fn even() -> Self {
        Self::Even(History::default())
    }

    /// Whether every keyspace is spread evenly.
    pub fn is_even(&self) -> bool {
        matches!(self, Self::Even(_))
    }

    /// The changes that have led to the present members, oldest first.
    pub(crate) fn changes(&self) -> &[Change] {
        match self {
            Self::Hashed => &[],
            Self::Even(History(changes)) => changes,
        }
    }

    /// Encodes the placement for digests, disks and the network.
    pub fn encode(&self) -> Vec<u8> {
        let short =
            |number: usize| u16::try_from(number).expect("epochs are bounded").to_le_bytes();
        let mut bytes = Vec::from_iter(self.is_even().then_some(EVEN));
        for Change { added, removed } in self.changes() {
            bytes.extend(short(added.len()));
            bytes.extend(added.iter().flat_map(|seat| seat.0.to_le_bytes()));
            bytes.extend(short(removed.len()));
            for Member { node, zone, weight } in removed {
                bytes.extend(node.0.to_le_bytes());
                bytes.extend(short(*weight as usize));
                bytes.push(u8::try_from(zone.len()).expect("at most ZONE_SIZE_MAX"));
                bytes.extend(zone.as_bytes());
            }
        }
        bytes
    }

    /// Reverses [`Self::encode`]; `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = match bytes {
            [] => return Some(Self::Hashed),
            [EVEN, rest @ ..] if bytes.len() <= PLACEMENT_SIZE_MAX => rest,
            _ => return None,
        };
        let mut changes = Vec::new();
        while !rest.is_empty() {
            let added = take_list(&mut rest, take_seat)?;
            changes.push(Change { added, removed: take_list(&mut rest, take_member)? });
        }
        Some(Self::Even(History(changes)))
    }
}

fn take<const SIZE: usize>(rest: &mut &[u8]) -> Option<[u8; SIZE]> {
    rest.split_off(..SIZE)?.try_into().ok()
}

fn take_list<T>(rest: &mut &[u8], take_item: fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..u16::from_le_bytes(take(rest)?)).map(|_| take_item(rest)).collect()
}

fn take_seat(rest: &mut &[u8]) -> Option<NodeId> {
    Some(NodeId(u64::from_le_bytes(take(rest)?)))
}

fn take_member(rest: &mut &[u8]) -> Option<Member> {
    let (node, weight) = (take_seat(rest)?, u16::from_le_bytes(take(rest)?).into());
    let [size] = take(rest)?;
    let zone = str::from_utf8(rest.split_off(..usize::from(size))?).ok()?.to_owned();
    Some(Member { node, zone, weight })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_never_changes() {
        let removed = vec![Member { node: NodeId(7), zone: "a".to_owned(), weight: 2 }];
        let placement = Placement::Even(History(vec![Change { added: vec![NodeId(9)], removed }]));
        let bytes = b"\x01\x01\0\x09\0\0\0\0\0\0\0\x01\0\x07\0\0\0\0\0\0\0\x02\0\x01a";
        assert_eq!(placement.encode(), bytes);
        assert_eq!(Placement::decode(bytes), Some(placement));
        assert_eq!(Placement::decode(&[]), Some(Placement::Hashed));
        assert_eq!(Placement::decode(&[1]), Some(Placement::even()));
        assert_eq!(Placement::decode(&[2]), None);
        for size in 2..bytes.len() {
            assert_eq!(Placement::decode(&bytes[..size]), None, "{size} bytes");
        }
    }
}
