//! [`Erasure`]: a standing order to forget values. See FORMAT.md, "Erasures".
//!
//! An erased event is not removed. It is *redacted*: it keeps its key, stamp, request and offset, and becomes a delete.
//! So digests, cuts and repeated requests work as before, whichever replicas know of the erasure.

use bincode::{BorrowDecode, Encode};
use bytes::Bytes;
use starling_clock::Stamp;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::{Action, Annotation, Attributes, Event, KEY_SIZE_MAX, KeyspaceId, Reader};

/// The header of a delete that stands for an erasure, or for an erased event. Its value is `true`.
pub const ERASED_HEADER: &str = "starling.erased";
/// The further header of an erased event that was a put. Its value is `true`.
pub const ERASED_PUT_HEADER: &str = "starling.erased.put";

/// All headers of an erased event. They tell whether it was a put, because consumers that read the
/// event before its erasure have a value to forget.
pub const fn erased_headers(was_put: bool) -> &'static [(&'static str, Option<&'static [u8]>)] {
    if was_put {
        &[(ERASED_HEADER, Some(b"true")), (ERASED_PUT_HEADER, Some(b"true"))]
    } else {
        &[(ERASED_HEADER, Some(b"true"))]
    }
}

/// Which events of a keyspace an erasure is about. Keys are hashed, because every node and backup keeps this for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Those of the key with this hash.
    Key(u128),
    /// Those of the keys whose first bytes, of which there are so many, have this hash.
    Prefix(u16, u128),
    /// Those that were replaced or deleted, with their keys. The keys of a secondary index contain values.
    Obsolete,
    /// Those that another keyspace's erasures of keys and prefixes would cover in this one. Only the
    /// erasures count whose stamps are at most [`Erasure::before`]. So a restore needs one record
    /// for any number of erasures. What the other keyspace has inherited itself does not count.
    Inherited(KeyspaceId),
}

impl Scope {
    /// The hash of a key or a prefix. DO NOT CHANGE: it is stored.
    pub fn hash(bytes: &[u8]) -> u128 {
        xxh3_128(bytes)
    }
}

/// See the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Erasure {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// [`Self::hash_name`] of that, by which a restore finds the erasure once the keyspace is gone.
    pub name: u64,
    /// The partition of the ring, if the events can be in only one.
    pub partition: Option<u32>,
    /// The events.
    pub scope: Scope,
    /// Only events with smaller stamps are erased.
    pub before: Stamp,
}

impl Erasure {
    /// Its size when encoded, in bytes.
    pub const SIZE: usize = 54;
    /// The partition that marks [`Scope::Inherited`]. Programs of release 0.4 take such a record for
    /// the erasure of a key that nobody has, and store it in backups unchanged.
    const INHERITED: u32 = u32::MAX - 1;

    /// The hash of a keyspace's name. DO NOT CHANGE: it is stored.
    pub fn hash_name(name: &str) -> u64 {
        xxh3_64(name.as_bytes())
    }

    /// Encodes erasures, one after the other.
    pub fn encode_all(erasures: &[Self]) -> Bytes {
        let mut out = Vec::with_capacity(erasures.len() * Self::SIZE);
        for erasure in erasures {
            let partition = erasure.partition.unwrap_or(u32::MAX);
            let (partition, length, hash) = match erasure.scope {
                Scope::Key(hash) => (partition, 0, hash),
                Scope::Prefix(length, hash) => (partition, length, hash),
                Scope::Obsolete => (partition, u16::MAX, 0),
                Scope::Inherited(donor) => (Self::INHERITED, 0, u128::from(donor.0)),
            };
            out.extend(erasure.keyspace.0.to_le_bytes());
            out.extend(erasure.name.to_le_bytes());
            out.extend(partition.to_le_bytes());
            out.extend(length.to_le_bytes());
            out.extend(hash.to_le_bytes());
            out.extend(erasure.before.to_bytes());
        }
        out.into()
    }

    /// The reverse of [`Self::encode_all`]; `None` if the bytes are malformed.
    pub fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        bytes.chunks(Self::SIZE).map(Self::decode).collect()
    }

    /// Decodes the erasure at the start of `bytes`.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut from = Reader(bytes);
        let keyspace = KeyspaceId(from.u64().ok()?);
        let name = from.u64().ok()?;
        let partition = from.u32().ok()?;
        let scope = match (from.u16().ok()?, u128::from_le_bytes(from.array().ok()?)) {
            (0, donor) if partition == Self::INHERITED => {
                Scope::Inherited(KeyspaceId(u64::try_from(donor).ok()?))
            }
            (0, hash) => Scope::Key(hash),
            (u16::MAX, 0) => Scope::Obsolete,
            (length, hash) if usize::from(length) <= KEY_SIZE_MAX => Scope::Prefix(length, hash),
            _ => return None,
        };
        let partition = (partition < Self::INHERITED).then_some(partition);
        Some(Self { keyspace, name, partition, scope, before: from.stamp().ok()? })
    }

    /// The digest of a set of erasures. Those of disjoint sets combine by exclusive or.
    pub fn digest(erasures: &[Self]) -> u64 {
        erasures.chunks(1).fold(0, |digest, one| digest ^ xxh3_64(&Self::encode_all(one)))
    }
}

/// How far one node is with its erasures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ErasureReport {
    /// How many it knows.
    pub count: u64,
    /// Their [digest](Erasure::digest).
    pub digest: u64,
    /// How many of them a restart would still know.
    pub stored: u64,
    /// For how many of them the bytes have left its disk.
    pub purged: u64,
    /// What the others wait for.
    pub stage: PurgeStage,
}

/// What a node does about the erased values that are still on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub enum PurgeStage {
    /// No erased values are on the disk.
    #[default]
    Done,
    /// The node waits for its daily purge.
    Scheduled,
    /// The node is rewriting its files.
    Rewriting,
    /// The node waits until all replicas of an index have deleted the index's old entries.
    Indexes,
    /// The node waits until it has delivered its hints to other nodes.
    Hints,
    /// The node waits until its change log has dropped the erased values.
    ChangeLog,
    /// The node waits until a repair has finished, so that it can delete the damaged files.
    Repair,
}

impl PurgeStage {
    /// The name of the stage in JSON, such as `change-log`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Scheduled => "scheduled",
            Self::Rewriting => "rewriting",
            Self::Indexes => "indexes",
            Self::Hints => "hints",
            Self::ChangeLog => "change-log",
            Self::Repair => "repair",
        }
    }
}

impl Attributes {
    /// Whether a delete with these attributes is an erasure, or an erased event.
    pub fn is_erased(&self) -> bool {
        self.headers.iter().any(|(name, _)| name == ERASED_HEADER)
    }

    /// Whether a delete with these attributes was a put before it was erased.
    pub fn is_erased_put(&self) -> bool {
        self.is_erased() && self.headers.iter().any(|(name, _)| name == ERASED_PUT_HEADER)
    }
}

impl Event {
    /// Takes away the value and the headers of an event that is not a batch. Returns whether that has changed it.
    pub fn redact(&mut self) -> bool {
        let annotation =
            Annotation { deadline_ms: None, patch_hash: None, ..Annotation::of(&self.attributes) };
        if !annotation.role.can_be_erased() {
            return false;
        }
        let before = Attributes::decode(&self.attributes).unwrap_or_default();
        let headers = erased_headers(self.action == Action::Put || before.is_erased_put());
        let mut attributes = annotation.alone().to_vec();
        // Kafka's clients search logs by the producer's time.
        Attributes::put(before.produced_ms, headers.iter().copied(), &mut attributes);
        let is_same = self.action == Action::Delete
            && self.payload.is_empty()
            && self.attributes == attributes;
        (self.action, self.attributes, self.payload) =
            (Action::Delete, attributes.into(), Bytes::new());
        !is_same
    }
}
