//! What happened to nodes.

use starling_clock::NodeId;

/// Something that happened to a node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// When it happened.
    pub at_us: u64,
    /// The node.
    pub node: NodeId,
    /// What happened.
    pub what: IncidentKind,
}

/// Kinds of [`Incident`]: those that guarantees depend on. Partitions and slowness change no
/// guarantee and are only in the trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IncidentKind {
    /// The node restarted and takes requests.
    Started,
    /// The node serves the ring with this digest. Recorded with every [`Self::Started`] in the
    /// configured ring.
    Serves {
        /// Digest of the ring's epoch, including the members.
        ring: u64,
    },
    /// The node crashed. Everything that it had synced survives.
    Crashed {
        /// The power failed, so unsynced data may be lost. Otherwise only the process died.
        power: bool,
    },
    /// The node was shut down cleanly: everything that it had accepted is on disk.
    Stopped,
    /// The difference between the node's wall clock and the true time. Between two of these it
    /// changes linearly; a jump is two of them at the same time. Before the first one the clock is
    /// right.
    Clock {
        /// Milliseconds ahead; negative if behind.
        skew_ms: i64,
    },
    /// A sync failed: the node must not acknowledge writes until it restarts.
    SyncFailed,
    /// Bits on the disk were flipped or a file was lost. The node may refuse to serve, but must not
    /// serve wrong data.
    Damaged {
        /// The damaged file.
        file: String,
        /// It was the end of the write-ahead log: a damaged end looks like a torn one that was
        /// never acknowledged.
        end: bool,
    },
    /// Storage refused to open because of damage, or an operator gave up the disk: its data is
    /// lost. Counts as the permanent loss of the node, which starts again with an empty disk or an
    /// older copy.
    Wiped,
    /// An operator gave up the node, in order to declare it dead: what only it has is lost.
    GivenUp {
        /// It still runs, cut off from the others, until it has [`Self::Left`].
        is_running: bool,
    },
    /// The node has learned that it is no member any more, and ends for good.
    Left {
        /// It was declared dead, not removed.
        is_dead: bool,
    },
    /// Storage refused to open although nothing damaged it: always a bug.
    Unopenable {
        /// The error.
        error: String,
    },
    /// The node panicked: always a bug.
    Panicked {
        /// The panic message.
        message: String,
    },
}
