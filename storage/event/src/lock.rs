//! [`Lock`]: a transaction's hold on a key. See FORMAT.md, "Lock".
//!
//! A lock is an event of a *lock key*, which is the locked key behind a reserved prefix. A put takes
//! the lock, and a delete releases it. So hints, repairs, moves and backups carry locks like any
//! other event.
//!
//! Invariants:
//!
//! - A lock key is in the partition of the key that it locks, and is erased together with that key.
//! - Only cuts make events of lock keys. These events have no request id.

use bincode::{Decode, Encode};
use bytes::Bytes;
use starling_clock::Stamp;

use crate::{
    Action, Annotation, Attributes, Event, KEY_SIZE_MAX, LogId, Reader, RequestId,
    TRANSACTION_HEADER,
};

/// What lock keys begin with. It is not UTF-8. DO NOT CHANGE: it is stored.
pub const LOCK_PREFIX: &[u8] = b"\xff\xffstarling.lock\xff";
/// The longest key that can be locked, in bytes.
pub const LOCKED_KEY_SIZE_MAX: usize = KEY_SIZE_MAX - LOCK_PREFIX.len();

/// The header of a lock that has its [`Holder`]. DO NOT CHANGE: it is stored.
const HOLDER_HEADER: &str = "holder";

/// Whether a key is reserved for locks.
#[inline]
pub fn is_lock_key(key: &[u8]) -> bool {
    key.starts_with(LOCK_PREFIX)
}

/// The key under which `key` is locked. `None` if `key` is too long to be locked.
pub fn lock_key(key: &[u8]) -> Option<Bytes> {
    (key.len() <= LOCKED_KEY_SIZE_MAX).then(|| [LOCK_PREFIX, key].concat().into())
}

/// For a lock key, the key that it locks. Any other key is returned as it is.
#[inline]
pub fn without_lock_prefix(key: &[u8]) -> &[u8] {
    key.strip_prefix(LOCK_PREFIX).unwrap_or(key)
}

/// The attempt of a transaction that holds a lock, or waits for one. Of two holders, the lesser is
/// the older, and gets its locks first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Holder {
    /// When the transaction began, in milliseconds of the cluster time.
    pub began_ms: u64,
    /// The id of the node that coordinates the attempt.
    pub node: u64,
    /// The number of the attempt at that node.
    pub task: u64,
}

impl Holder {
    fn to_bytes(self) -> Vec<u8> {
        [self.began_ms, self.node, self.task].into_iter().flat_map(u64::to_le_bytes).collect()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let began_ms = reader.u64().ok()?;
        let node = reader.u64().ok()?;
        Some(Self { began_ms, node, task: reader.u64().ok()? })
    }
}

/// A lock that was taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The log of the locked key.
    pub log: LogId,
    /// The locked key.
    pub key: Bytes,
    /// The stamp of the lock's event, by which decisions name the lock.
    pub stamp: Stamp,
    /// The id of the transaction's status.
    pub transaction: RequestId,
    /// From this time on, nodes check whether the lock was abandoned. In milliseconds of the
    /// `TtlClock`.
    pub deadline_ms: u64,
    /// `None` in data format 5, where every lock counts as abandoned after its deadline.
    pub holder: Option<Holder>,
}

impl Lock {
    /// The lock that an event takes, if it takes one. The event's payload is not needed.
    pub fn of(event: &Event) -> Option<Self> {
        if event.action != Action::Put || !is_lock_key(&event.key) {
            return None;
        }
        let attributes = Attributes::decode(&event.attributes).ok()?;
        Some(Self {
            log: event.log(),
            key: event.key.slice(LOCK_PREFIX.len()..),
            stamp: event.stamp,
            transaction: attributes.transaction()?,
            deadline_ms: Annotation::of(&event.attributes).deadline_ms?,
            holder: attributes.header(HOLDER_HEADER).and_then(|it| Holder::from_bytes(it)),
        })
    }

    /// The event that takes the lock, and holds the events that the transaction will write to the key.
    ///
    /// # Panics
    /// If the key is longer than [`LOCKED_KEY_SIZE_MAX`].
    pub fn event(&self, held: &[Event]) -> Event {
        let annotation =
            Annotation { deadline_ms: Some(self.deadline_ms), ..Annotation::default() };
        let mut attributes = annotation.alone().to_vec();
        let id = self.transaction.to_text();
        let holder = self.holder.map(Holder::to_bytes);
        let holder = holder.as_deref().map(|it| (HOLDER_HEADER, Some(it)));
        let headers = [(TRANSACTION_HEADER, Some(id.as_bytes()))].into_iter().chain(holder);
        Attributes::put(None, headers, &mut attributes);
        let mut payload = Vec::with_capacity(held.iter().map(Event::encoded_len).sum());
        for event in held {
            event.encode(&mut payload);
        }
        Event {
            action: Action::Put,
            attributes: attributes.into(),
            payload: payload.into(),
            ..self.release(self.stamp, None)
        }
    }

    /// The event that releases the lock. `decision` is the stamp of the transaction's decision, if
    /// the held events are written.
    ///
    /// # Panics
    /// If the key is longer than [`LOCKED_KEY_SIZE_MAX`].
    pub fn release(&self, stamp: Stamp, decision: Option<Stamp>) -> Event {
        Event {
            partition: self.log.partition,
            keyspace: self.log.keyspace,
            key: lock_key(&self.key).expect("only keys that fit are locked"),
            stamp,
            request: RequestId::default(),
            repeated: false,
            action: Action::Delete,
            attributes: Bytes::new(),
            payload: decision.map_or_default(|it| Bytes::copy_from_slice(&it.to_bytes())),
        }
    }

    /// The stamp of the decision in the payload of a [release](Self::release), if the lock committed.
    pub fn decision_in(payload: &[u8]) -> Option<Stamp> {
        Stamp::from_bytes(payload.try_into().ok()?)
    }

    /// The events in the payload of a lock, without stamps. `None` if the payload is malformed.
    pub fn held_in(payload: &Bytes) -> Option<Vec<Event>> {
        let mut events = Vec::new();
        let mut rest = payload.clone();
        while !rest.is_empty() {
            let (event, size) = Event::decode(&rest).ok()?;
            events.push(event);
            rest = rest.slice(size..);
        }
        Some(events)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::any_event;
    use crate::{Partitioning, Role, sibling};

    fn lock() -> Lock {
        Lock {
            log: LogId::default(),
            key: "order/7#head".into(),
            stamp: sibling(Stamp::ZERO, 5),
            transaction: RequestId { client: 0xab, sequence: 2 },
            deadline_ms: 9,
            holder: None,
        }
    }

    proptest! {
        #[test]
        fn a_lock_gives_back_what_it_holds(held in prop::collection::vec(any_event(), 0..4)) {
            let event = lock().event(&held);
            prop_assert_eq!(event.role(), Role::Lock);
            prop_assert_eq!(Lock::of(&event), Some(lock()));
            prop_assert_eq!(Lock::held_in(&event.payload), Some(held));
        }
    }

    #[test]
    fn the_encoding_never_changes() {
        let event = lock().event(&[]);
        assert_eq!(event.key[..], *b"\xff\xffstarling.lock\xfforder/7#head");
        let header = b"\0\x14\0starling.transaction\x13\x0000000000000000ab-2";
        assert_eq!(event.attributes, [&[64, 9, 0, 0, 0, 0, 0, 0, 0], &header[..]].concat());
        let held = Lock { holder: Some(Holder { began_ms: 1, node: 2, task: 3 }), ..lock() };
        let holder = [1_u64, 2, 3].map(u64::to_le_bytes).concat();
        let attributes = [&event.attributes[..], b"\x06\0holder\x19\0", &holder].concat();
        assert_eq!(held.event(&[]).attributes, attributes);
        assert_eq!(Lock::of(&held.event(&[])), Some(held));
        let decision = sibling(Stamp::ZERO, 6);
        let release = lock().release(sibling(Stamp::ZERO, 7), Some(decision));
        assert_eq!((release.role(), Lock::of(&release)), (Role::Lock, None));
        assert_eq!(Lock::decision_in(&release.payload), Some(decision));
    }

    #[test]
    fn a_lock_is_in_the_partition_of_its_key() {
        for separator in [None, Some(b'#'), Some(b'.')] {
            let partitioning = Partitioning::new("orders", 64, 64).with_separator(separator);
            let key = lock_key(&lock().key).unwrap();
            assert_eq!(partitioning.partition_of(&key), partitioning.partition_of(&lock().key));
        }
    }
}
