//! [`Writes`]: counts writes rather than events among the versions of a key. A restamped or
//! repeated write has several events.
//!
//! Invariants:
//!
//! - Memory is bounded: only the last [`WRITES_MAX`] writes are remembered. The events of one write
//!   are closer together than that, unless it is repeated on a key that is written very often
//!   meanwhile.
//! - An event without a client request is a write of its own.

use std::collections::{BTreeSet, VecDeque};

use crate::RequestId;

/// Writes remembered.
const WRITES_MAX: usize = 1024;

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct Writes {
    known: BTreeSet<RequestId>,
    order: VecDeque<RequestId>,
}

impl Writes {
    /// Adds the next version of a key, newest first. Returns false if its write was already
    /// counted.
    pub fn take(&mut self, request: RequestId) -> bool {
        if !request.is_named() {
            return true;
        }
        if !self.known.insert(request) {
            return false;
        }
        self.order.push_back(request);
        if WRITES_MAX < self.order.len()
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
        true
    }

    /// Whether an event of this request was added.
    pub fn contains(&self, request: RequestId) -> bool {
        self.known.contains(&request)
    }

    /// Starts over, for the next key.
    pub fn clear(&mut self) {
        self.known.clear();
        self.order.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_one_request_are_one_write() {
        let mut writes = Writes::default();
        let request = |sequence| RequestId { client: 1, sequence };
        assert!(writes.take(request(1)) && writes.take(request(2)) && !writes.take(request(1)));
        assert!(writes.take(RequestId::default()) && writes.take(RequestId::default()));
        for sequence in 0..3 * WRITES_MAX as u64 {
            writes.take(request(sequence));
        }
        assert!(writes.known.len() <= WRITES_MAX && writes.order.len() <= WRITES_MAX);
        writes.clear();
        assert!(!writes.contains(request(2)) && writes.take(request(2)));
    }
}
