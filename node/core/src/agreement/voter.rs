//! [`Voter`]: this node's vote on the keyspaces and the ring, and what must be stored of it.
//!
//! Invariants:
//!
//! - Each epoch is an instance of Paxos of its own, which begins with no vote: a ballot of the epoch
//!   before must not outrank one of this.
//! - After epoch 1, only what was proposed counts as accepted. A disk that replaces a lost one
//!   takes over the votes of the members that admit it, one of which shares each vote that mattered.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::Reader;
use starling_mutation::{self as mutation, Mutation};

use super::proposal::Acceptor;
use crate::base::error::StartError;
use crate::base::fields::Writer;
use crate::keyspaces::{Keyspaces, split_stamp, stamped};
use crate::local::storage::StorageRequest;
use crate::peer::Vote;
use crate::runtime::kernel::Kernel;

/// In epoch 1, the greatest ballot that this node has promised to take part in: 16 bytes,
/// big-endian.
const PROMISED: &str = "keyspaces/promised";
/// In epoch 1, the last ballot whose value this node accepted (16 bytes, big-endian), then the
/// value.
const ACCEPTED: &str = "keyspaces/accepted";
/// Later: the epoch (8 bytes, little-endian), those two ballots, and the value after its size (4).
const VOTE: &str = "keyspaces/vote";

/// This node's Paxos acceptor for the installed epoch.
#[derive(Debug)]
pub(crate) struct Voter {
    epoch: u64,
    acceptor: Acceptor,
}

impl Voter {
    /// What an earlier run has stored for `epoch`.
    pub(super) fn restore(epoch: u64, metas: &[(String, Bytes)]) -> Result<Self, StartError> {
        let find =
            |name: &str| metas.iter().find(|(known, _)| known == name).map(|(_, value)| value);
        let bad = |name: &str| StartError::BadMeta { name: name.to_owned() };
        let split = |name| {
            find(name).map_or(Ok(Default::default()), |it| split_stamp(it).ok_or_else(|| bad(name)))
        };
        let acceptor = if epoch == 1 {
            let ((promised, _), (accepted, value)) = (split(PROMISED)?, split(ACCEPTED)?);
            Acceptor::new(promised, accepted, Bytes::copy_from_slice(value))
        } else {
            let stored =
                find(VOTE).map(|value| decode(value).ok_or_else(|| bad(VOTE))).transpose()?;
            stored.filter(|it| it.epoch == epoch).map_or_default(|it| it.acceptor)
        };
        Ok(Self { epoch, acceptor })
    }

    /// Another epoch has been installed.
    pub(super) fn handle_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
        if !mutation::is(Mutation::KeepOldBallot) {
            self.acceptor = Acceptor::default();
        }
    }

    /// This node's vote, and what must be on its disk before the vote is sent. The requester knows
    /// the decided values up to `known`.
    pub(super) fn vote(
        &mut self,
        kernel: &Kernel,
        ballot: Stamp,
        known: Stamp,
        value: Option<Bytes>,
    ) -> (Vote, StorageRequest) {
        let is_first = self.epoch == 1;
        if is_first {
            self.acceptor.learn(kernel.keyspaces_stamp, || kernel.keyspaces.encode().into());
        }
        // Keyspaces are stamped with the ballots that make them.
        self.acceptor.promise(kernel.keyspaces_stamp);
        let has_value = value.is_some();
        let vote = match value {
            None => self.acceptor.prepare(ballot, if is_first { known } else { Stamp::ZERO }),
            Some(value) => self.acceptor.accept(ballot, value),
        };
        let request = self.store(has_value && vote.accepted == ballot);
        (vote, request)
    }

    /// Whether it has accepted no value in this epoch.
    pub(super) fn is_blank(&self) -> bool {
        self.acceptor.state().1 == Stamp::ZERO
    }

    /// Votes no more in this epoch. Returns the newest value, accepted or decided, with a stamp
    /// that is not before its ballot, and what must be on disk before they are sent.
    pub(crate) fn freeze(&mut self, kernel: &Kernel) -> (Vote, StorageRequest) {
        self.acceptor.promise(Stamp::MAX);
        let (promised, accepted, value) = self.acceptor.state();
        let mut newest = kernel.keyspaces.clone();
        if let Some(accepted) = Keyspaces::decode(value) {
            newest.merge(&accepted);
        }
        let accepted = accepted.max(kernel.keyspaces_stamp);
        (Vote { promised, accepted, value: Some(newest.encode().into()) }, self.store(false))
    }

    /// Its state, for a member whose disk is new.
    pub(crate) fn state(&self) -> (Stamp, Stamp, &Bytes) {
        self.acceptor.state()
    }

    /// Takes over the vote of a member that admits this disk.
    pub(crate) fn inherit(
        &mut self,
        kernel: &mut Kernel,
        promised: Stamp,
        accepted: Stamp,
        value: &[u8],
    ) {
        let before = self.acceptor.clone();
        if Keyspaces::decode(value).is_some() {
            self.acceptor.learn(accepted, || Bytes::copy_from_slice(value));
        }
        self.acceptor.promise(promised);
        if self.acceptor != before {
            kernel.store(self.store(true));
        }
    }

    fn store(&self, has_accepted: bool) -> StorageRequest {
        let (promised, accepted, value) = self.acceptor.state();
        let (name, value) = if 1 < self.epoch {
            let mut out = Writer::default();
            out.u64(self.epoch).stamp(promised).stamp(accepted).bytes(value);
            (VOTE, out.0.into())
        } else if has_accepted {
            (ACCEPTED, stamped(accepted, value))
        } else {
            (PROMISED, stamped(promised, &[]))
        };
        StorageRequest::Meta { name: name.to_owned(), value }
    }
}

fn decode(bytes: &[u8]) -> Option<Voter> {
    let mut from = Reader(bytes);
    let (epoch, promised, accepted) = (from.u64().ok()?, from.stamp().ok()?, from.stamp().ok()?);
    let value = Bytes::copy_from_slice(from.bytes().ok()?);
    Some(Voter { epoch, acceptor: Acceptor::new(promised, accepted, value) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::page;

    #[test]
    fn the_page_has_the_votes() {
        let (promised, accepted) = (page::stamp("2000.0@3"), page::stamp("1000.2@7"));
        let stored = |epoch, has_accepted, expected: &str| {
            let voter =
                Voter { epoch, acceptor: Acceptor::new(promised, accepted, "value".into()) };
            let StorageRequest::Meta { name, value } = voter.store(has_accepted) else { panic!() };
            assert_eq!(name, expected);
            value
        };
        assert_eq!(stored(1, false, PROMISED)[..], promised.to_bytes());
        page::check(&["Ballot and value"], &stored(1, true, ACCEPTED));
        page::check(&["Vote"], &stored(2, true, VOTE));
    }
}
