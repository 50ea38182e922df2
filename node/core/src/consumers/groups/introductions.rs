//! [`Introductions`]: the ids that new members were given, and have not joined with yet.
//!
//! A member that learns its id only when its first join is answered cannot leave before that. If it
//! is closed meanwhile, it gets partitions that nobody reads. So members ask for their ids first, as
//! in Kafka's KIP-394.
//!
//! Invariant: an id admits one member, once. A member that was removed must learn that it has lost
//! its partitions, so it cannot come back with its old id.

use std::collections::VecDeque;

use crate::base::types::Instant;

/// Beyond this many ids, the oldest is forgotten. Its member then asks for another one.
const IDS_MAX: usize = 1000;
/// An upper bound on the memory for an id, in bytes.
pub(super) const ID_BYTES: usize = 128;

/// The ids, oldest first, each with the time at which it expires.
#[derive(Debug, Default)]
pub(super) struct Introductions(VecDeque<(String, Instant)>);

impl Introductions {
    pub(super) fn add(&mut self, now: Instant, id: String, session_ms: u64) {
        self.0.retain(|(_, expires)| now < *expires);
        if IDS_MAX <= self.0.len() {
            self.0.pop_front();
        }
        self.0.push_back((id, now.plus_ms(session_ms)));
    }

    /// Uses an id up. Returns whether it was valid.
    pub(super) fn take(&mut self, now: Instant, id: &str) -> bool {
        let place = self.0.iter().position(|(known, _)| known == id);
        place.and_then(|place| self.0.remove(place)).is_some_and(|(_, expires)| now < expires)
    }

    /// About how many bytes they take up.
    pub(super) fn size(&self) -> usize {
        self.0.len() * ID_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_valid_once_and_only_for_its_session() {
        let (mut ids, now) = (Introductions::default(), Instant(0));
        for number in 0..=IDS_MAX {
            ids.add(now, number.to_string(), 1000);
        }
        assert!(!ids.take(now, "0"), "it has made room");
        assert!(ids.take(now, "1") && !ids.take(now, "1"));
        assert!(!ids.take(now.plus_ms(1000), "2"));
    }
}
