//! The assignment of partitions: the `range` protocol of Kafka's consumers, with their encoding, so
//! that programs with this library and with Kafka's can share a group.
//!
//! Invariants:
//!
//! - The same members and keyspaces give the same assignment.
//! - What another member says is untrusted: one that cannot be read gets nothing.
//!
//! Source: Apache Kafka, `ConsumerProtocolSubscription` and `ConsumerProtocolAssignment`.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use starling_wire::{GroupMember, Text};

/// What the group is for, as Kafka's consumers say it.
pub(super) const KIND: &str = "consumer";
/// The name of the protocol.
pub(super) const RANGE: &str = "range";

/// The partitions of keyspaces, by name.
pub(super) type Partitions = BTreeMap<String, Vec<u32>>;

/// What a member says of itself: the keyspace that it wants.
pub(super) fn subscription(keyspace: &str) -> Bytes {
    let mut out = vec![0, 0];
    put_count(1, &mut out);
    put_text(keyspace, &mut out);
    // No data of the member's own.
    out.extend_from_slice(&(-1_i32).to_be_bytes());
    out.into()
}

fn subscribed(mut metadata: &[u8]) -> Option<Vec<String>> {
    metadata.try_get_i16().ok()?;
    (0..metadata.try_get_i32().ok()?).map(|_| take_text(&mut metadata)).collect()
}

/// Divides the partitions of each keyspace into ranges, one for each member that wants it. `counts`
/// has the number of partitions of each keyspace.
pub(super) fn assign(
    members: &[GroupMember],
    counts: &BTreeMap<String, u32>,
) -> Vec<(Text, Partitions)> {
    let mut assigned: Vec<(Text, Partitions)> =
        members.iter().map(|member| (member.member.clone(), Partitions::new())).collect();
    let wanted: Vec<_> =
        members.iter().map(|it| subscribed(&it.metadata).unwrap_or_default()).collect();
    for (keyspace, &count) in counts {
        let takers = (0..members.len()).filter(|&index| wanted[index].contains(keyspace));
        let mut takers: Vec<usize> = takers.collect();
        takers.sort_by_key(|&index| (&members[index].instance, &members[index].member.0));
        let mut next = 0;
        for (place, &index) in takers.iter().enumerate() {
            let left = u32::try_from(takers.len() - place).expect("groups are bounded");
            let size = (count - next).div_ceil(left);
            if size > 0 {
                let range = (next..next + size).collect();
                assigned[index].1.insert(keyspace.clone(), range);
            }
            next += size;
        }
    }
    assigned
}

/// Encodes the assignment of a member.
pub(super) fn encode(assigned: &Partitions) -> Bytes {
    let mut out = vec![0, 0];
    put_count(assigned.len(), &mut out);
    for (keyspace, partitions) in assigned {
        put_text(keyspace, &mut out);
        put_count(partitions.len(), &mut out);
        for partition in partitions {
            out.extend_from_slice(&partition.to_be_bytes());
        }
    }
    out.extend_from_slice(&(-1_i32).to_be_bytes());
    out.into()
}

/// Decodes an assignment; no bytes are no partitions.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Partitions> {
    if bytes.is_empty() {
        return Some(Partitions::new());
    }
    bytes.try_get_i16().ok()?;
    let of_keyspace = |bytes: &mut &[u8]| {
        let keyspace = take_text(bytes)?;
        let count = bytes.try_get_i32().ok()?;
        let partitions = (0..count).map(|_| bytes.try_get_u32().ok());
        Some((keyspace, partitions.collect::<Option<Vec<u32>>>()?))
    };
    (0..bytes.try_get_i32().ok()?).map(|_| of_keyspace(&mut bytes)).collect()
}

fn put_count(count: usize, out: &mut Vec<u8>) {
    let count = i32::try_from(count).expect("groups are bounded");
    out.extend_from_slice(&count.to_be_bytes());
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    let size = i16::try_from(text.len()).expect("names are short");
    out.extend_from_slice(&size.to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

fn take_text(bytes: &mut &[u8]) -> Option<String> {
    let size = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
    let (text, rest) = bytes.split_at_checked(size)?;
    *bytes = rest;
    String::from_utf8(text.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str, metadata: Bytes) -> GroupMember {
        GroupMember {
            member: id.into(),
            instance: None,
            client: "".into(),
            metadata: metadata.into(),
            assignment: Bytes::new().into(),
        }
    }

    #[test]
    fn partitions_are_divided_among_those_who_want_them() {
        let members = [
            member("b", subscription("orders")),
            member("c", subscription("orders")),
            member("a", subscription("orders")),
            member("other", subscription("users")),
            member("broken", Bytes::from_static(b"\0\0\xff")),
        ];
        let counts = BTreeMap::from([("orders".to_owned(), 8), ("users".to_owned(), 2)]);
        let assigned = assign(&members, &counts);
        let of = |index: usize, keyspace: &str| assigned[index].1.get(keyspace).cloned();
        assert_eq!(of(2, "orders"), Some(vec![0, 1, 2]));
        assert_eq!(of(0, "orders"), Some(vec![3, 4, 5]));
        assert_eq!(of(1, "orders"), Some(vec![6, 7]));
        assert_eq!(of(3, "users"), Some(vec![0, 1]));
        assert!(assigned[4].1.is_empty());
        for (_, partitions) in &assigned {
            assert_eq!(decode(&encode(partitions)).as_ref(), Some(partitions));
        }
    }

    #[test]
    fn more_members_than_partitions_get_nothing() {
        let members: Vec<_> =
            (0..5).map(|id| member(&id.to_string(), subscription("orders"))).collect();
        let assigned = assign(&members, &BTreeMap::from([("orders".to_owned(), 2)]));
        assert_eq!(assigned.iter().filter(|(_, it)| !it.is_empty()).count(), 2);
    }

    /// As `kafka-clients` writes them.
    #[test]
    fn the_encoding_is_that_of_kafka() {
        assert_eq!(subscription("ab"), &b"\0\0\0\0\0\x01\0\x02ab\xff\xff\xff\xff"[..]);
        let assigned = Partitions::from([("ab".to_owned(), vec![3])]);
        let bytes = b"\0\0\0\0\0\x01\0\x02ab\0\0\0\x01\0\0\0\x03\xff\xff\xff\xff";
        assert_eq!(encode(&assigned), &bytes[..]);
        assert_eq!(decode(b"\0\x01\0\0\0\x01\0\x09ab"), None);
    }
}
