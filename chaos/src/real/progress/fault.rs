//! [`Fault`]: what goes wrong with one node, and for how long that may hold up a request.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

use crate::processes::HarnessError;
use crate::real::cluster::Cluster;
use crate::real::syncs::STALLED;

/// A request may take this many round trips between nodes on top of the bound of the fault.
const ROUND_TRIPS_MAX: u32 = 50;
/// The delay of a slow disk's syncs. Nodes give up their duties only at a second, so the others have
/// to get by with this one.
const SLOW_SYNC: Duration = Duration::from_millis(300);

/// A fault of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// `kill -9`.
    Killed,
    /// SIGSTOP.
    Frozen,
    /// The node hears no other node.
    Deaf,
    /// No other node hears the node.
    Mute,
    /// One other node does not hear the node.
    CutLink,
    /// Each sync takes 300 ms longer.
    SlowDisk,
    /// No sync ends.
    StalledDisk,
}

impl Fault {
    /// Whether the node is of no use to its own clients, which have to find that out by themselves.
    pub(super) fn silences(self) -> bool {
        matches!(self, Self::Killed | Self::Frozen | Self::Deaf | Self::Mute)
    }

    pub(super) fn is_of_disk(self) -> bool {
        matches!(self, Self::SlowDisk | Self::StalledDisk)
    }

    /// The longest that the nodes may hold up a request.
    pub(super) fn bound(self, round_trip: Duration) -> Duration {
        Duration::from_secs(if self.silences() { 1 } else { 3 }) + ROUND_TRIPS_MAX * round_trip
    }

    /// The same when a fault has ended, and the node returns.
    pub(super) fn bound_of_return(round_trip: Duration) -> Duration {
        Duration::from_secs(3) + ROUND_TRIPS_MAX * round_trip
    }

    pub(super) fn begin(self, cluster: &mut Cluster, victim: usize) -> Result<(), HarnessError> {
        let next = (victim + 1) % cluster.len();
        match self {
            Self::Killed => cluster.kill(victim)?,
            Self::Frozen => cluster.pause(victim, true)?,
            Self::Deaf => cluster.network.cut(|_, to| to == victim),
            Self::Mute => cluster.network.cut(|from, _| from == victim),
            Self::CutLink => cluster.network.cut(|from, to| from == victim && to == next),
            Self::SlowDisk => cluster.delay_syncs(victim, SLOW_SYNC)?,
            Self::StalledDisk => cluster.delay_syncs(victim, STALLED)?,
        }
        Ok(())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.pad(value.as_ref().map_or("", |value| value.get_name()))
    }
}
