//! [`Standstill`]: the partition for which a change of the ring has waited too long on this node,
//! and why.

use std::fmt;

use starling_storage::LogId;

use crate::clock::instant::Instant;
use crate::runtime::kernel::Kernel;

/// A wait of this many milliseconds without progress is a standstill.
const STANDSTILL_MS: u64 = 30_000;

/// A log with which the change is not getting further.
#[derive(Debug)]
pub(super) struct Obstacle {
    pub(super) log: LogId,
    /// When the last progress was made with that log.
    pub(super) since: Instant,
    /// A clause, for people.
    pub(super) reason: String,
}

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standstill {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The partition, as consumers number it.
    pub partition: u32,
    /// What keeps the partition from moving, as a clause.
    pub reason: String,
    /// How long there has been no progress, in milliseconds.
    pub waited_ms: u64,
}

impl fmt::Display for Standstill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keyspace, partition, reason, waited_ms } = self;
        let waited_s = waited_ms / 1000;
        write!(
            f,
            "partition {partition} of keyspace {keyspace} has made no progress for {waited_s} s: {reason}"
        )
    }
}

impl Standstill {
    /// The oldest of these obstacles, if it has lasted long enough.
    pub(super) fn of(kernel: &Kernel, obstacles: impl Iterator<Item = Obstacle>) -> Option<Self> {
        let Obstacle { log, since, reason } = obstacles.min_by_key(|it| it.since)?;
        let waited_ms = Some(kernel.now.mono.since_ms(since)).filter(|ms| STANDSTILL_MS <= *ms)?;
        let keyspace = kernel.keyspaces.get_id(log.keyspace)?;
        let partition = kernel.cluster.partitioning(keyspace).partition_at(log.partition)?;
        Some(Self { keyspace: keyspace.settings.name.0.clone(), partition, reason, waited_ms })
    }
}
