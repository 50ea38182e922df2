//! [`Step`]: what can happen to a cluster, and the order that a seed gives.

use clap::ValueEnum;
use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

/// One step. Any order is valid, because a step first brings about what it needs. Steps that hit
/// one node take the members in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Step {
    /// Write a little to every keyspace, and erase keys in some. Most other steps do that too.
    Write,
    /// Write three times the change log's size, at most 6 MiB, to the busy keyspaces.
    Flood,
    /// Wait until short retentions have taken effect.
    Age,
    /// Change the retention of a keyspace.
    Alter,
    /// Delete the older half of the records of `scratch`, by Kafka's protocol.
    Trim,
    /// Erase keys in every keyspace, run `erase --now`, and search all files for what was ever erased.
    Erase,
    /// Delete all records of a new keyspace, and publish its values again while they are written.
    Republish,
    /// Drop a keyspace.
    Drop,
    /// Bring the dropped keyspaces back.
    Undrop,
    /// Drop a keyspace for good, and create another of its name.
    Purge,
    /// Add a node.
    Add,
    /// Replace a node.
    Replace,
    /// Remove a node.
    Remove,
    /// Restart one node after another.
    Roll,
    /// Add to the backup.
    Backup,
    /// Begin a new series of backups, and prune the others.
    Prune,
    /// Restore a time between two backups into a new cluster, and go on there. Records are
    /// deleted before that time, a setting changes after it, and the second backup may begin a series.
    Restore,
    /// Begin a series with one keyspace, lose the cluster, back up its empty successor, prune, and
    /// restore everything.
    Lose,
    /// Drop the shop's keyspaces, and restore an earlier time in their place. Needs `--python`.
    Rewind,
    /// Let a new cluster follow the backups, make all keyspaces read-only, and move there.
    Move,
    /// Let a new cluster follow the backups, lose the old one, and promote the standby.
    Failover,
    /// Double the partitions of two keyspaces, of one of the bank's, and of the shop's orders.
    Grow,
    /// Make two keyspaces ordered amid their writes.
    Order,
    /// Back up while the only replica of a keyspace is down.
    Outage,
    /// Kill a node amid writes.
    Kill,
    /// Kill all nodes at once.
    Crash,
    /// Pause a node while the others take writes.
    Pause,
    /// Slow down the syncs of all disks, and then let one disk hang while the others take writes.
    /// Needs a C compiler.
    Stall,
    /// Replace a node's disk with an empty one.
    Wipe,
    /// Damage a value of `ledger` in the tables of a running node, which heals itself.
    Damage,
    /// The same, and then purge `ledger`: what the damage has done to other keyspaces remains.
    Discard,
    /// Damage a table or a log of a stopped node, and run `storage repair`.
    Repair,
    /// Fill a node's disk while the others take writes. Needs root.
    Fill,
}

impl Step {
    /// Deals steps from shuffled decks that each have every kind; by default one whole deck.
    pub fn draw(seed: u64, count: Option<usize>) -> Vec<Self> {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut deck =
            [Self::value_variants(), &[Self::Flood, Self::Flood, Self::Alter, Self::Erase]]
                .concat();
        // No step finds an empty cluster.
        let mut steps = vec![Self::Write, Self::Flood];
        let count = count.unwrap_or(steps.len() + deck.len());
        while steps.len() < count {
            deck.shuffle(&mut random);
            steps.extend(&deck);
        }
        steps.truncate(count);
        steps
    }
}
