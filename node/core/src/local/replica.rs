//! One query to one replica: converts it to a storage request, and the answer from and to the
//! wire.
//!
//! Invariants:
//!
//! - Answers of peers are checked once, here: every event must decode to its last byte and lie in
//!   the partition of its key. Any other answer is [`Declined::Malformed`], as if the peer had not
//!   answered.
//! - The replica, not the requester, limits the size of an answer.
//!
//! It does not decide which replicas are asked, nor what their answers mean.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{
    Digest, Event, HistoryRetention, Horizon, KeyspaceDigest, KeyspaceId, RequestId,
};
use starling_wire::KEY_SIZE_MAX;
use starling_wire::codec::{Blob, List, WireStamp};

use crate::base::limits::{PEER_READ_BYTES_MAX, PEER_READ_EVENTS_MAX, QUERY_PARTITIONS_MAX};

use crate::local::storage::{Inherited, StorageAnswer, StorageFailure, StorageRequest};
use crate::peer::{ReadAnswer, ReadQuery, decode_event, encode_event, encode_events};

/// Bytes of events after which a page of identities, or of events to copy, ends.
pub const COPY_BYTES_MAX: usize = 256 << 10;

const _: () = assert!(COPY_BYTES_MAX <= PEER_READ_BYTES_MAX);

/// The decoded answer of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaAnswer {
    /// To `Get`.
    Event {
        /// The event, if there is one.
        event: Option<Event>,
        /// Whether its payload was left out.
        cut: bool,
        /// Set if retention has dropped versions of the key there.
        horizon: Option<Horizon>,
    },
    /// To `Versions`, `PartitionEvents` and `Attempt`.
    Events {
        /// The events.
        events: Vec<Event>,
        /// There may be more.
        more: bool,
        /// Set if retention has dropped versions in the range there; nothing older than those is
        /// returned.
        horizon: Option<Horizon>,
    },
    /// To `Scan`.
    Scanned {
        /// Newest event of each key.
        events: Vec<Event>,
        /// The last place that was scanned; `None`: the whole range. An empty key is the place
        /// before the partition's first key.
        covered: Option<(u32, Bytes)>,
    },
    /// To `Range`: see [`StorageAnswer::Ranged`].
    Ranged {
        /// Newest event of each key.
        events: Vec<Event>,
        /// The last key that was looked at.
        covered: Option<Bytes>,
        /// How far the log of each partition was.
        logged: Vec<Stamp>,
    },
    /// To `Digests`: (partition, events, hash) of each partition that has events.
    Digests(Vec<(u32, u64, u64)>),
    /// To `KeyspaceDigests`.
    KeyspaceDigests(Vec<KeyspaceDigest>),
    /// To `Reached`.
    Reached(u64),
    /// The replica did not answer the query.
    Declined(Declined),
}

/// Why a replica did not answer a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Declined {
    /// Not a home replica, or another epoch.
    NotHome,
    /// Its queues are full.
    Overloaded,
    /// The requested data is damaged there, or its storage failed.
    Damaged,
    /// The query or the answer violates the protocol.
    Malformed,
    /// A member has another disk than the requester knew.
    OtherDisks,
    /// It does not have all its data yet.
    Incomplete,
}

/// The storage request for `query`; `None` if the query is out of bounds. `place` gives the ring
/// partition of a key, if its keyspace is known; `inherited` is called for reads of the past.
#[expect(clippy::too_many_lines, reason = "one arm for each query")]
pub fn storage_request(
    query: &ReadQuery,
    place: impl Fn(KeyspaceId, &[u8]) -> Option<u32>,
    inherited: impl Fn(KeyspaceId) -> Option<Inherited>,
) -> Option<StorageRequest> {
    if !is_in_bounds(query) {
        return None;
    }
    let partition_of = |id, key: &[u8]| query.partition().or_else(|| place(KeyspaceId(id), key));
    let inherited_at = |id, at| if at == Stamp::MAX { None } else { inherited(KeyspaceId(id)) };
    Some(match *query {
        ReadQuery::RangeAcross(ref query) => StorageRequest::RangeAcross(query.clone()),
        ReadQuery::GetAcross(ref query) => {
            StorageRequest::GetAcross(query.clone(), inherited_at(query.keyspace, query.at.0))
        }
        ReadQuery::Range(ref query) => StorageRequest::Range(query.clone()),
        ReadQuery::Get { keyspace, ref key, at, payload_size_max }
        | ReadQuery::GetIn { keyspace, ref key, at, payload_size_max, .. } => StorageRequest::Get {
            partition: partition_of(keyspace, key)?,
            keyspace: KeyspaceId(keyspace),
            key: key.0.clone(),
            at: at.0,
            payload_size_max: payload_size_max as usize,
            inherited: inherited_at(keyspace, at.0),
        },
        ReadQuery::Versions { keyspace, ref key, from, to, descending, limit }
        | ReadQuery::VersionsIn { keyspace, ref key, from, to, descending, limit, .. } => {
            StorageRequest::Versions {
                partition: partition_of(keyspace, key)?,
                keyspace: KeyspaceId(keyspace),
                key: key.0.clone(),
                from: from.0,
                to: to.0,
                descending,
                limit: limit as usize,
                bytes_max: PEER_READ_BYTES_MAX,
                inherited: inherited(KeyspaceId(keyspace)),
            }
        }
        ReadQuery::Scan {
            first,
            last,
            step,
            keyspace,
            ref prefix,
            ref after,
            rows,
            all_deletes,
        } => StorageRequest::Scan {
            first,
            last,
            step,
            keyspace: KeyspaceId(keyspace),
            prefix: prefix.0.clone(),
            after: after.clone().map(|key| key.0),
            rows: rows as usize,
            all_deletes,
            bytes_max: PEER_READ_BYTES_MAX,
        },
        ReadQuery::Digests { first, last } => StorageRequest::Digests { first, last },
        ReadQuery::AppliedDigests { partition, up_to } => {
            StorageRequest::AppliedDigests { partition, up_to: up_to.0 }
        }
        ReadQuery::KeyspaceDigests { partition, up_to } => {
            StorageRequest::KeyspaceDigests { partition, up_to: up_to.0 }
        }
        ReadQuery::Attempt { keyspace, ref key, client, sequence }
        | ReadQuery::AttemptIn { keyspace, ref key, client, sequence, .. } => {
            StorageRequest::Attempt {
                partition: partition_of(keyspace, key)?,
                keyspace: KeyspaceId(keyspace),
                key: key.0.clone(),
                request: RequestId { client, sequence },
            }
        }
        ReadQuery::Reached { keyspace, client, next, since } => StorageRequest::Reached {
            keyspace: KeyspaceId(keyspace),
            next: RequestId { client, sequence: next },
            since: since.0,
        },
        ReadQuery::PartitionEvents { partition, ref after, limit, ids_only } => {
            let after = after.clone().map(|(id, key, stamp)| (KeyspaceId(id), key.0, stamp.0));
            let (limit, bytes_max) = (limit as usize, COPY_BYTES_MAX);
            StorageRequest::PartitionEvents { partition, after, limit, bytes_max, ids_only }
        }
    })
}

/// Whether the keys, ranges and limits of a query are possible.
fn is_in_bounds(query: &ReadQuery) -> bool {
    let key_fits = |key: &[u8]| (1..=KEY_SIZE_MAX).contains(&key.len());
    let limit_fits = |limit: u32| (1..=PEER_READ_EVENTS_MAX).contains(&limit);
    let partitions_fit = |partitions: &[u32]| {
        (1..=QUERY_PARTITIONS_MAX).contains(&partitions.len())
            && partitions.is_sorted_by(|one, next| one < next)
    };
    match query {
        ReadQuery::GetAcross(query) => key_fits(&query.key) && partitions_fit(&query.partitions),
        ReadQuery::RangeAcross(query) => {
            query.keys.is_in_bounds() && limit_fits(query.rows) && partitions_fit(&query.partitions)
        }
        ReadQuery::Get { key, .. }
        | ReadQuery::GetIn { key, .. }
        | ReadQuery::Attempt { key, .. }
        | ReadQuery::AttemptIn { key, .. } => key_fits(key),
        ReadQuery::Range(query) => query.keys.is_in_bounds() && limit_fits(query.rows),
        ReadQuery::Versions { key, limit, .. } | ReadQuery::VersionsIn { key, limit, .. } => {
            key_fits(key) && limit_fits(*limit)
        }
        ReadQuery::Scan { first, last, step, prefix, after, rows, .. } => {
            first <= last
                && *step > 0
                && limit_fits(*rows)
                && prefix.len() <= KEY_SIZE_MAX
                && after.as_ref().is_none_or(|key| key.len() <= KEY_SIZE_MAX)
        }
        ReadQuery::Digests { first, last } => first <= last,
        ReadQuery::KeyspaceDigests { .. }
        | ReadQuery::AppliedDigests { .. }
        | ReadQuery::Reached { .. } => true,
        ReadQuery::PartitionEvents { after, limit, .. } => {
            limit_fits(*limit) && after.as_ref().is_none_or(|(_, key, _)| key_fits(key))
        }
    }
}

impl From<StorageAnswer> for ReplicaAnswer {
    /// Converts the answer of this node's storage. Write-lane answers do not answer a query:
    /// they count as malformed.
    fn from(answer: StorageAnswer) -> Self {
        match answer {
            StorageAnswer::Event { event, cut, horizon } => Self::Event { event, cut, horizon },
            StorageAnswer::Events { events, more, horizon } => {
                Self::Events { events, more, horizon }
            }
            StorageAnswer::PartitionEvents { events, more } => {
                Self::Events { events, more, horizon: None }
            }
            StorageAnswer::Scanned { events, covered } => Self::Scanned { events, covered },
            StorageAnswer::Ranged { events, covered, logged } => {
                Self::Ranged { events, covered, logged }
            }
            StorageAnswer::Reached(reached) => Self::Reached(reached),
            StorageAnswer::Digests(digests) => Self::Digests(digests),
            StorageAnswer::KeyspaceDigests(digests) => Self::KeyspaceDigests(digests),
            StorageAnswer::Failed(StorageFailure::Damaged | StorageFailure::Poisoned) => {
                Self::Declined(Declined::Damaged)
            }
            StorageAnswer::Failed(
                StorageFailure::Full
                | StorageFailure::Busy
                | StorageFailure::OutOfFiles
                | StorageFailure::Lacking,
            ) => Self::Declined(Declined::Overloaded),
            StorageAnswer::Failed(StorageFailure::Invalid)
            | StorageAnswer::Applied(_)
            | StorageAnswer::PartlyApplied(_)
            | StorageAnswer::Done
            | StorageAnswer::Changes { .. }
            | StorageAnswer::ChangesGap { .. }
            | StorageAnswer::Sequence(_)
            | StorageAnswer::Counts(_)
            | StorageAnswer::Jobs { .. }
            | StorageAnswer::Replaced(_)
            | StorageAnswer::DueValues { .. }
            | StorageAnswer::Due(_)
            | StorageAnswer::Erasures(..)
            | StorageAnswer::Logs(_)
            | StorageAnswer::Log { .. }
            | StorageAnswer::Hints { .. }
            | StorageAnswer::Status(_)
            | StorageAnswer::Usage(_)
            | StorageAnswer::Lacks(_)
            | StorageAnswer::LogSizes { .. } => Self::Declined(Declined::Malformed),
        }
    }
}

impl ReplicaAnswer {
    /// Decodes and checks a peer's answer. `place` as in [`storage_request`].
    pub fn from_wire(answer: ReadAnswer, place: impl Fn(KeyspaceId, &[u8]) -> Option<u32>) -> Self {
        let decode = |events: &[Blob]| {
            events.iter().map(|event| decode_event(event, &place)).collect::<Option<_>>()
        };
        let told = |horizon: Option<(WireStamp, WireStamp)>| {
            horizon.map(|(gone, oldest)| Horizon { gone: gone.0, oldest: oldest.0 })
        };
        let decoded = match answer {
            ReadAnswer::Event { event: None, horizon, .. } => {
                Some(Self::Event { event: None, cut: false, horizon: told(horizon) })
            }
            ReadAnswer::Event { event: Some(event), cut, horizon } => {
                let event = decode_event(&event, &place);
                let horizon = told(horizon);
                event.map(|event| Self::Event { event: Some(event), cut, horizon })
            }
            ReadAnswer::Events { events, more, horizon } => {
                let horizon = told(horizon);
                decode(&events).map(|events| Self::Events { events, more, horizon })
            }
            ReadAnswer::Scanned { events, covered } => {
                decode(&events).map(|events| Self::Scanned {
                    events,
                    covered: covered.map(|(partition, key)| (partition, key.0)),
                })
            }
            ReadAnswer::Ranged { events, covered, logged } => decode(&events).map(|events| {
                Self::Ranged { events, covered: covered.map(|key| key.0), logged: vec![logged.0] }
            }),
            ReadAnswer::RangedAcross { events, covered, logged } => decode(&events).map(|events| {
                let logged = logged.iter().map(|stamp| stamp.0).collect();
                Self::Ranged { events, covered: covered.map(|key| key.0), logged }
            }),
            ReadAnswer::Digests(digests) => Some(Self::Digests(digests.0)),
            ReadAnswer::KeyspaceDigests(digests) => {
                let digest = |(keyspace, events, hash, newer)| KeyspaceDigest {
                    keyspace: KeyspaceId(keyspace),
                    settled: Digest { events, hash },
                    newer,
                };
                Some(Self::KeyspaceDigests(digests.0.into_iter().map(digest).collect()))
            }
            ReadAnswer::Reached(reached) => Some(Self::Reached(reached)),
            ReadAnswer::NotHome => Some(Self::Declined(Declined::NotHome)),
            ReadAnswer::Overloaded => Some(Self::Declined(Declined::Overloaded)),
            ReadAnswer::Damaged => Some(Self::Declined(Declined::Damaged)),
            ReadAnswer::Invalid => Some(Self::Declined(Declined::Malformed)),
            ReadAnswer::OtherDisks => Some(Self::Declined(Declined::OtherDisks)),
            ReadAnswer::Incomplete => Some(Self::Declined(Declined::Incomplete)),
        };
        decoded.unwrap_or(Self::Declined(Declined::Malformed))
    }

    /// Encodes the answer for a peer.
    pub fn into_wire(self) -> ReadAnswer {
        let tell =
            |horizon: Option<Horizon>| horizon.map(|it| (WireStamp(it.gone), WireStamp(it.oldest)));
        match self {
            Self::Event { event, cut, horizon } => {
                let (event, horizon) = (event.as_ref().map(encode_event), tell(horizon));
                ReadAnswer::Event { event, cut, horizon }
            }
            Self::Events { events, more, horizon } => {
                let (events, horizon) = (encode_events(&events), tell(horizon));
                ReadAnswer::Events { events, more, horizon }
            }
            Self::Scanned { events, covered } => ReadAnswer::Scanned {
                events: encode_events(&events),
                covered: covered.map(|(partition, key)| (partition, Blob(key))),
            },
            Self::Ranged { events, covered, logged } => {
                let (events, covered) = (encode_events(&events), covered.map(Blob));
                if let [logged] = logged[..] {
                    return ReadAnswer::Ranged { events, covered, logged: logged.into() };
                }
                let logged = logged.into_iter().map(WireStamp).collect();
                ReadAnswer::RangedAcross { events, covered, logged }
            }
            Self::Digests(digests) => ReadAnswer::Digests(List(digests)),
            Self::KeyspaceDigests(digests) => {
                let digest = |it: KeyspaceDigest| {
                    (it.keyspace.0, it.settled.events, it.settled.hash, it.newer)
                };
                ReadAnswer::KeyspaceDigests(digests.into_iter().map(digest).collect())
            }
            Self::Reached(reached) => ReadAnswer::Reached(reached),
            Self::Declined(Declined::NotHome) => ReadAnswer::NotHome,
            Self::Declined(Declined::Overloaded) => ReadAnswer::Overloaded,
            Self::Declined(Declined::Damaged) => ReadAnswer::Damaged,
            Self::Declined(Declined::Malformed) => ReadAnswer::Invalid,
            Self::Declined(Declined::OtherDisks) => ReadAnswer::OtherDisks,
            Self::Declined(Declined::Incomplete) => ReadAnswer::Incomplete,
        }
    }
}

/// The position of an event in the internal order of its partition: (keyspace, key, newest first).
pub type Place = (KeyspaceId, Bytes, Stamp);

/// The place of `event`.
pub fn place_of(event: &Event) -> Place {
    (event.keyspace, event.key.clone(), event.stamp)
}

/// Encodes a place for peers.
pub fn place_to_wire(place: &Place) -> (u64, Blob, WireStamp) {
    (place.0.0, Blob(place.1.clone()), WireStamp(place.2))
}

/// The stamp right after `stamp`, or the last one.
pub fn successor(stamp: Stamp) -> Stamp {
    Stamp::from_bits(stamp.to_bits().saturating_add(1)).unwrap_or(Stamp::MAX)
}

/// The stamp right before `stamp`, or the first one.
pub fn predecessor(stamp: Stamp) -> Stamp {
    Stamp::from_bits(stamp.to_bits().saturating_sub(1)).unwrap_or(Stamp::ZERO)
}

/// Whether a fully merged replica still keeps an event of a key. `rank` counts the newer events of
/// the key, `newer` is the stamp of the next newer one, and `age_ms` the time that ages are
/// measured by. Copying events that retention drops would bring them back over and over.
pub fn is_retained(
    retention: HistoryRetention,
    rank: u64,
    newer: Option<Stamp>,
    age_ms: u64,
) -> bool {
    let Some(newer) = newer else { return true };
    let in_number = retention.versions_max.is_none_or(|versions| rank < u64::from(versions));
    let replaced_ms = age_ms.saturating_sub(newer.time.physical_ms());
    let in_time = retention.age_ms_max.is_none_or(|age_ms| replaced_ms <= age_ms);
    in_number && in_time
}

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
