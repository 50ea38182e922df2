//! [`Applied`]: the latest requests that have changed keyspaces or the ring.
//!
//! A client retries a change whose answer it has lost. Applying the change again would undo what
//! other clients have changed since. The list is a part of [`Keyspaces`], so a change and its entry
//! are decided together, and every later proposer knows both or neither.

use std::collections::BTreeSet;
use std::sync::Arc;

use starling_clock::Stamp;
use starling_event::{DecodeError, Reader};
use starling_wire::{Request, RequestId, codec};
use xxhash_rust::xxh3::xxh3_64;

use super::Keyspaces;
use crate::base::fields::Writer;

/// How many requests are remembered.
const REQUESTS_MAX: usize = 256;

/// The hash of a request's id and content. A different request under the same id is not a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fingerprint(pub(super) u64);

impl Fingerprint {
    /// Returns `None` if the client has given the request no id.
    pub(crate) fn of(id: RequestId, request: &Request) -> Option<Self> {
        let mut bytes = id.hash().to_le_bytes().to_vec();
        codec::encode(request, &mut bytes);
        id.is_named().then(|| Self(xxh3_64(&bytes)))
    }
}

/// The requests, each with the ballot that applied it, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Applied(Arc<BTreeSet<(Stamp, Fingerprint)>>);

impl Applied {
    /// The maximum size of the encoding, in bytes.
    pub(super) const SIZE_MAX: usize = 4 + REQUESTS_MAX * (Stamp::SIZE + 8);

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The latest requests of both lists.
    pub(super) fn merged(&self, other: &Self) -> Self {
        Self::latest(self.0.union(&other.0).copied().collect())
    }

    fn latest(mut requests: BTreeSet<(Stamp, Fingerprint)>) -> Self {
        while requests.len() > REQUESTS_MAX {
            requests.pop_first();
        }
        Self(Arc::new(requests))
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(self.0.iter(), |out, (ballot, request)| _ = out.stamp(*ballot).u64(request.0));
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        from.list(|from| Ok((from.stamp()?, Fingerprint(from.u64()?)))).map(Self::latest)
    }
}

impl Keyspaces {
    /// Whether this request is among the latest ones that were applied.
    pub(crate) fn has_applied(&self, request: Fingerprint) -> bool {
        self.applied.0.iter().any(|(_, applied)| *applied == request)
    }

    /// Remembers that `ballot` has applied this request.
    pub(crate) fn note_applied(&mut self, request: Fingerprint, ballot: Stamp) {
        let mut requests = BTreeSet::clone(&self.applied.0);
        requests.insert((ballot, request));
        self.applied = Applied::latest(requests);
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};

    use super::*;

    #[test]
    fn merging_keeps_the_latest_requests_of_both_sides() {
        let count = REQUESTS_MAX as u64 + 2;
        let mut sides = [Keyspaces::new(3), Keyspaces::new(3)];
        for number in 0..count {
            let ballot = Stamp::new(HybridTime::new(number + 1, 0), NodeId(1));
            sides[usize::from(number % 2 == 0)].note_applied(Fingerprint(number), ballot);
        }
        let [mut one, mut other] = sides.clone();
        one.merge(&sides[1]);
        other.merge(&sides[0]);
        assert_eq!(one, other);
        assert!((0..count).filter(|number| one.has_applied(Fingerprint(*number))).eq(2..count));
        assert_eq!(Keyspaces::decode(&one.encode()), Some(one));
    }
}
