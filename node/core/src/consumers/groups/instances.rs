//! Static members, as in Kafka's KIP-345: the processes that hold one instance in turn.
//!
//! Invariants:
//!
//! - The id of a static member tells its instance, and how late it came. So any coordinator can tell
//!   a process that it was replaced, though heartbeats and commits name no instance.

use std::collections::BTreeSet;

use bytes::Buf;
use xxhash_rust::xxh3::xxh3_64;

use super::CONSUMER;

/// A name is part of a member's id up to this size, in bytes.
const NAME_SIZE_MAX: usize = 64;

/// What makes the id of a new member unique.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    /// The term of the coordinator, and a number that grows within it.
    pub(super) order: (u64, u64),
    /// Random.
    pub(super) drawn: u64,
}

impl Arrival {
    /// The id of a member with this client's name.
    pub(super) fn id(self, client: &str, instance: Option<&str>) -> String {
        let Self { order: (term, number), drawn } = self;
        match instance {
            Some(instance) => format!("{}{term:016x}{number:016x}", prefix(instance)),
            None => format!("{}-{drawn:016x}", shortened(client)),
        }
    }
}

fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_SIZE_MAX)]
}

fn prefix(instance: &str) -> String {
    format!("{}-{:016x}-", shortened(instance), xxh3_64(instance.as_bytes()))
}

/// Whether both ids were given to this instance, and the first one earlier.
pub(super) fn is_earlier(instance: &str, one: &str, other: &str) -> bool {
    let prefix = prefix(instance);
    one.starts_with(&prefix) && other.starts_with(&prefix) && one < other
}

/// Whether two processes ask for the same, by what they say of themselves. A consumer also says
/// what it was assigned last, which it forgets in a restart: only its topics count.
pub(super) fn want_the_same(kind: &str, one: &[u8], other: &[u8]) -> bool {
    one == other || (kind == CONSUMER && topics(one).is_some_and(|it| Some(it) == topics(other)))
}

/// The topics of Kafka's `ConsumerProtocolSubscription`, which all its versions begin with.
fn topics(mut metadata: &[u8]) -> Option<BTreeSet<&[u8]>> {
    metadata.try_get_i16().ok()?;
    let mut topics = BTreeSet::new();
    // A count of 16 bits is plenty, and bounds the memory.
    for _ in 0..u16::try_from(metadata.try_get_i32().ok()?).ok()? {
        let size = metadata.try_get_u16().ok()?;
        let (topic, rest) = metadata.split_at_checked(size.into())?;
        topics.insert(topic);
        metadata = rest;
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_topics_of_a_consumer_count() {
        let before = b"\0\x01\0\0\0\x02\0\x01a\0\x01b what it had";
        let after = b"\0\x03\0\0\0\x02\0\x01b\0\x01a";
        assert!(want_the_same(CONSUMER, before, after));
        assert!(!want_the_same("connect", before, after));
        assert!(!want_the_same(CONSUMER, before, b"\0\x01\0\0\0\x01\0\x01a"));
        assert!(!want_the_same(CONSUMER, b"unreadable", b"as well"));
    }
}
