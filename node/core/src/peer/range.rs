//! Queries about keys that name their partitions: for ranges, and for topics.

use bytes::Bytes;
use starling_storage::KEY_SIZE_MAX;
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, WireStamp};

use super::ReadQuery;

/// Some keys, and the order in which they are read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct KeyRange {
    /// Only keys with this prefix.
    pub prefix: Blob,
    /// Only this key and greater ones.
    pub from: Blob,
    /// Only keys that are less than this one.
    pub before: Option<Blob>,
    /// Greatest key first.
    pub descending: bool,
}

impl KeyRange {
    /// The keys with this prefix that are greater than `after`.
    #[must_use]
    pub fn after(prefix: Bytes, after: Option<&[u8]>) -> Self {
        let from = after.map_or_default(|key| [key, &[0]].concat());
        Self { prefix: prefix.into(), from: from.into(), before: None, descending: false }
    }

    /// Whether its bounds are no longer than they need to be for any range of keys.
    #[must_use]
    pub fn is_in_bounds(&self) -> bool {
        self.prefix.len() <= KEY_SIZE_MAX
            && self.before.iter().chain([&self.from]).all(|it| it.len() <= KEY_SIZE_MAX + 1)
    }

    /// Whether it has a key.
    #[must_use]
    pub fn has(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix)
            && self.from[..] <= *key
            && self.before.as_ref().is_none_or(|it| *key < it[..])
    }

    /// Whether it may have keys with this prefix.
    #[must_use]
    pub fn meets(&self, prefix: &[u8]) -> bool {
        let (least, beyond) = self.bounds();
        past(prefix).is_none_or(|past| least < past)
            && beyond.is_none_or(|beyond| *prefix < beyond[..])
    }

    /// The least key that it may have, and one that is greater than all.
    #[must_use]
    pub fn bounds(&self) -> (Bytes, Option<Bytes>) {
        let beyond =
            self.before.iter().map(|before| before.0.clone()).chain(past(&self.prefix)).min();
        (self.from.0.clone().max(self.prefix.0.clone()), beyond)
    }

    /// Whether `one` is read before `other`.
    #[must_use]
    pub fn precedes(&self, one: &[u8], other: &[u8]) -> bool {
        if self.descending { other < one } else { one < other }
    }
}

/// The least key that is greater than all with this prefix.
fn past(prefix: &[u8]) -> Option<Bytes> {
    let mut past = prefix[..=prefix.iter().rposition(|byte| *byte < u8::MAX)?].to_vec();
    *past.last_mut()? += 1;
    Some(past.into())
}

/// The newest event of each key of a range, in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct RangeQuery {
    /// Keyspace id.
    pub keyspace: u64,
    /// The partition of the ring.
    pub partition: u32,
    /// The keys.
    pub keys: KeyRange,
    /// About how many live keys to return. Deleted keys are returned too, and do not count.
    pub rows: u32,
    /// Whether deletes below the tombstone floor are returned too.
    pub all_deletes: bool,
    /// Read a topic's records without keys instead, which only its log has.
    pub is_keyless: bool,
}

/// The newest event of each key of a range, in any of several partitions.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct RangeAcross {
    /// Keyspace id.
    pub keyspace: u64,
    /// The partitions of the ring, in ascending order.
    pub partitions: List<u32>,
    /// The keys.
    pub keys: KeyRange,
    /// As in [`RangeQuery`].
    pub rows: u32,
    /// Bytes after which the answer ends; it has at least one event.
    pub bytes: u32,
    /// As in [`RangeQuery`].
    pub all_deletes: bool,
}

/// The greatest event of a key in any of several partitions of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct GetAcross {
    /// Keyspace id.
    pub keyspace: u64,
    /// The partitions of the ring, in ascending order.
    pub partitions: List<u32>,
    /// Key.
    pub key: Blob,
    /// The greatest stamp.
    pub at: WireStamp,
    /// Longest payload to return.
    pub payload_size_max: u32,
}

impl ReadQuery {
    /// The partition of the ring, if a query about a key names it.
    #[must_use]
    pub fn partition(&self) -> Option<u32> {
        match *self {
            Self::GetIn { partition, .. }
            | Self::VersionsIn { partition, .. }
            | Self::AttemptIn { partition, .. } => Some(partition),
            _ => None,
        }
    }

    /// The same query about a key, in these partitions of the ring instead of the key's own. Only a
    /// `Get` can be about more than one.
    #[must_use]
    pub fn within(self, partitions: &[u32]) -> Self {
        let [partition, ref others @ ..] = *partitions else { return self };
        match self {
            Self::Get { keyspace, key, at, payload_size_max } if !others.is_empty() => {
                let partitions = partitions.to_vec().into();
                Self::GetAcross(Box::new(GetAcross {
                    keyspace,
                    partitions,
                    key,
                    at,
                    payload_size_max,
                }))
            }
            Self::Get { keyspace, key, at, payload_size_max } => {
                Self::GetIn { partition, keyspace, key, at, payload_size_max }
            }
            Self::Versions { keyspace, key, from, to, descending, limit } => {
                Self::VersionsIn { partition, keyspace, key, from, to, descending, limit }
            }
            Self::Attempt { keyspace, key, client, sequence } => {
                Self::AttemptIn { partition, keyspace, key, client, sequence }
            }
            other => other,
        }
    }
}
