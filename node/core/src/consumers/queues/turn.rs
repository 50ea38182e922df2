//! Which partition of a queue supplies jobs first.
//!
//! The workers' reports on the jobs of one partition are stored with one write, and the requests for
//! those jobs share their reads of the stored state. So a partition keeps its *turn* for a short time,
//! instead of passing it on after each request. Workers that take jobs one by one then share that
//! work as a batch does.
//!
//! A request first goes to the node that serves the [`drawn_partition`]. That node then chooses among
//! its own partitions with a [`Turn`].

use xxhash_rust::xxh3::xxh3_64;

use crate::clock::instant::Instant;

/// How long a turn lasts, in milliseconds. That is time for a few writes in a row. A job waits about
/// this long for each other partition that has a backlog.
const TURN_MS: u64 = 20;

/// The partition whose server is asked for jobs first at this cluster time. All nodes draw the same
/// one. The draw is random, so that a worker with a steady rhythm does not always get the same server.
pub(super) fn drawn_partition(cluster_ms: u64, partitions: u32) -> u32 {
    let random = xxh3_64(&(cluster_ms / TURN_MS).to_le_bytes());
    u32::try_from(random % u64::from(partitions.max(1))).expect("it is less than a u32")
}

/// Which of a server's partitions has the turn, and until when.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turn {
    partition: u32,
    ends_at: Instant,
}

impl Turn {
    /// The partition at which the search for jobs begins. It may be past the last partition, and the search
    /// then wraps around.
    pub(super) fn first(self, now: Instant) -> u32 {
        if now < self.ends_at { self.partition } else { self.partition.saturating_add(1) }
    }

    /// Notes that a partition has supplied jobs. If the previous turn has ended, that partition begins
    /// a new one.
    pub(super) fn note_supplier(&mut self, now: Instant, partition: u32) {
        if self.ends_at <= now {
            *self = Self { partition, ends_at: now.plus_ms(TURN_MS) };
        }
    }
}
