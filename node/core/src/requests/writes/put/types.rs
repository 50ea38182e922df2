//! What a [`Put`](super::Put) is given, and what it asks of its driver.

use starling_clock::{NodeId, Stamp};
use starling_storage::{Event, Mode};

use crate::base::error::Refusal;
use crate::base::quorum::Quorum;
use crate::clock::instant::Instant;

/// How many replicas a write needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Needed {
    /// A quorum of the home replicas.
    Quorum(Quorum),
    /// One durable hint, or this quorum: one home replica of each ring.
    Any(Quorum),
}

impl Needed {
    /// How many home replicas must acknowledge the write.
    pub fn replicas(&self) -> usize {
        match self {
            Self::Quorum(quorum) => quorum.count(|_| true).needed,
            Self::Any(_) => 0,
        }
    }

    /// The home replicas whose acknowledgements suffice.
    pub fn quorum(&self) -> &Quorum {
        let (Self::Quorum(quorum) | Self::Any(quorum)) = self;
        quorum
    }

    pub(super) fn is_any(&self) -> bool {
        matches!(self, Self::Any(_))
    }
}

/// The parameters of a write.
#[derive(Clone, Debug)]
pub struct PutPlan {
    /// The event. Its stamp counts only with [`Start::Found`]. It is `repeated` if the request was
    /// sent before, and may have made an event that was not found.
    pub event: Event,
    /// The home replicas of the key, and whether each is reachable.
    pub replicas: Vec<(NodeId, bool)>,
    /// How many replicas must have it.
    pub needed: Needed,
    /// When the client stops waiting.
    pub deadline: Instant,
    /// When silent replicas get a hint, once the client has its answer. At level ANY, the hint is
    /// the answer.
    pub hint_at: Instant,
}

/// How a write starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// It needs a stamp first.
    Fresh,
    /// An earlier attempt of the request may have been acknowledged: it is refused.
    Uncertain,
    /// An earlier attempt of the request made this event: it is written again, now as `repeated`.
    Found {
        /// The key has a newer event.
        superseded: bool,
    },
    /// An earlier attempt of the request made an event that retention has dropped since. Enough
    /// replicas have what came after it, so the write is answered as done.
    Dropped {
        /// The stamp of that event.
        stamp: Stamp,
        /// The key has a newer event.
        superseded: bool,
    },
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The stamp of the event.
    pub stamp: Stamp,
    /// A newer event of the key exists.
    pub superseded: bool,
    /// The event may be out of stamp order in its partition's log.
    pub late: bool,
    /// Home replicas that have it.
    pub acks: u8,
}

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq)]
pub enum PutOutput {
    /// Give a stamp, greater than `above` if that is set: [`Put::handle_stamp`](super::Put::handle_stamp) or
    /// [`Put::handle_skewed`](super::Put::handle_skewed).
    Stamp {
        /// The newest known stamp of the key.
        above: Option<Stamp>,
    },
    /// Ask `to` to apply the event: [`Put::handle_outcome`](super::Put::handle_outcome) with the same `attempt`. Loss is fine:
    /// the deadline covers it.
    Send {
        /// The replica.
        to: NodeId,
        /// The event.
        event: Event,
        /// Whether to refuse the event if the replica has a newer one of the key.
        mode: Mode,
        /// Distinguishes answers to this dispatch from those to earlier ones.
        attempt: u32,
    },
    /// Store the event as a hint for a replica.
    Hint {
        /// The replica.
        to: NodeId,
        /// The event.
        event: Event,
        /// Whether the answer waits for it: make it durable, then call [`Put::handle_hinted`](super::Put::handle_hinted).
        wait: bool,
    },
    /// Answer the client. Emitted exactly once.
    Answer(Result<Written, Refusal>),
}
