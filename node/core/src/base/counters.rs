//! [`Counters`]: what the core counts for status and metrics.

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Writes coordinated.
    pub writes: u64,
    /// Writes stamped again because the key had a newer event.
    pub restamps: u64,
    /// Reads coordinated.
    pub reads: u64,
    /// Replicas repaired by reads.
    pub read_repairs: u64,
    /// Hints written.
    pub hints: u64,
    /// Hints that storage did not keep.
    pub hints_lost: u64,
    /// Hints delivered to their target.
    pub hints_delivered: u64,
    /// Events that anti-entropy copied to peers.
    pub anti_entropy_events: u64,
    /// Events that anti-entropy copied from peers.
    pub anti_entropy_pulled: u64,
    /// Bytes of events that were copied for changes of the ring.
    pub bytes_copied: u64,
    /// Requests refused because of overload.
    pub overloaded: u64,
    /// Messages to peers that could not be sent.
    pub unsent: u64,
    /// Malformed messages from peers.
    pub malformed: u64,
}
