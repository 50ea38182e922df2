//! [`Fence`]: lets a peer's message through only in the epoch that it was sent in.
//!
//! Invariants:
//!
//! - A peer's request from an earlier epoch is not served. Its sender gets the ring, and asks again once it
//!   has installed that.
//! - A message of a later epoch waits for it, briefly and in bounded memory.

use std::collections::VecDeque;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};

use crate::clock::instant::Instant;
use crate::peer::{PeerMessage, RingMessage};
use crate::runtime::kernel::Kernel;

/// How long a message waits for its epoch, in milliseconds. Its sender's timeouts cover the loss.
const HELD_MS: u64 = 2000;
/// Bytes of all waiting messages.
const HELD_BYTES_MAX: usize = 32 << 20;
/// About what a message takes up besides its size on the wire.
const MESSAGE_BYTES: usize = 512;

/// The peers' messages that wait for a later epoch.
#[derive(Debug, Default)]
pub(crate) struct Fence {
    held: VecDeque<(Instant, NodeId, PeerMessage)>,
    bytes: usize,
}

impl Fence {
    /// Takes a message of the epoch `theirs`, which is not this node's. Returns it if its subsystem
    /// is to refuse it now.
    pub(crate) fn pass(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        theirs: u64,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        let own = kernel.epoch();

        if !kernel.features().has_ring_changes()
            || (theirs < own && kernel.cluster.ring().is_none())
        {
            return Some(message);
        }
        kernel.compare_epochs(from, theirs);
        if theirs < own {
            return outdated(message, own);
        }
        let size = message.size() + MESSAGE_BYTES;
        self.expire(kernel.now.mono);
        if kernel.transition.is_outdated() || HELD_BYTES_MAX < self.bytes + size {
            return Some(message);
        }
        self.bytes += size;
        self.held.push_back((kernel.now.mono.plus_ms(HELD_MS), from, message));
        None
    }

    /// Takes the messages that have waited, in order.
    pub(crate) fn release(&mut self, now: Instant) -> Vec<(NodeId, PeerMessage)> {
        self.expire(now);
        self.bytes = 0;
        self.held.drain(..).map(|(_, from, message)| (from, message)).collect()
    }

    /// Drops the messages that have waited in vain.
    pub(crate) fn expire(&mut self, now: Instant) {
        while let Some((.., message)) = self.held.pop_front_if(|(until, ..)| *until <= now) {
            self.bytes -= message.size() + MESSAGE_BYTES;
        }
    }
}

/// What is left of a message of an earlier epoch.
fn outdated(mut message: PeerMessage, own: u64) -> Option<PeerMessage> {
    match &mut message {
        // A conditional write is not passed on again until it is refused, as it could happen twice.
        PeerMessage::Judge { .. } | PeerMessage::Append { .. } | PeerMessage::Ordered { .. } => {}
        PeerMessage::Write { epoch, .. } if mutation::is(Mutation::WriteOfOldEpoch) => *epoch = own,
        PeerMessage::Logs { epoch, .. } if mutation::is(Mutation::VoteOfOldEpoch) => *epoch = own,
        PeerMessage::Ring(RingMessage::Propose { epoch, .. })
            if mutation::is(Mutation::RingVoteOfOldEpoch) =>
        {
            *epoch = own;
        }
        _ => return None,
    }
    Some(message)
}
