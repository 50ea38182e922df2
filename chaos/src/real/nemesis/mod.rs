//! The faults of real nodes, one kind per file.
//!
//! To add one, write a file with a type that implements `Fault` and a function that draws it, and
//! add a [`Kind`].
//!
//! Invariants:
//!
//! - A fault is drawn completely before the run, independent of the state of the cluster. It aims
//!   at places, whichever nodes are there.
//! - The end of a fault repairs what it broke, except for what only time can heal.
//! - Faults of one `Lane` follow one another; those of different lanes overlap.

mod clients;
mod clock;
mod disk;
mod firewall;
mod kill;
mod machine;
mod network;
mod partition;
mod pause;
mod stall;
mod topology;
mod wipe;

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::cluster::{Cluster, faketime, has_program};
use super::disk::Disk;
use super::firewall::Firewall;
use crate::processes::HarnessError;
pub(super) use machine::MACHINES;
pub(super) use topology::SPARE_PLACES;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// Kill one node, some or all with `kill -9`, once or repeatedly.
    Kill,
    /// Pause nodes or slow them down.
    Pause,
    /// Cut nodes off from one another: halves, one node, one direction, a ring, a bridge; steady or
    /// flapping.
    Partition,
    /// Delay, lose, duplicate and reorder datagrams; narrow links.
    Latency,
    /// Let the kernel drop datagrams of a node, also those of clients. Needs root and nftables.
    Firewall,
    /// Make wall clocks jump and drift, one or all. Needs libfaketime.
    Clock,
    /// Fill disks, slow them down, damage files, restore older copies. Needs root.
    Disk,
    /// Let the syncs of disks be slow, or stall. Needs a C compiler.
    Stall,
    /// Replace disks with empty ones.
    Wipe,
    /// Make all clients vanish, or a hundred connect at once.
    Clients,
    /// Add, remove and replace nodes, also dead ones; alter replication; cancel changes.
    Topology,
    /// Put the nodes on three machines, which crash, freeze or lose their disks as a whole.
    Machine,
}

/// Faults that would interfere with each other share a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Nodes,
    Network,
    Clocks,
    Clients,
    Ring,
}

impl Lane {
    pub(super) const ALL: [Self; 5] =
        [Self::Nodes, Self::Network, Self::Clocks, Self::Clients, Self::Ring];
}

impl Kind {
    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::Latency => "latency",
            Self::Firewall => "firewall",
            Self::Clock => "clock",
            Self::Disk => "disk",
            Self::Stall => "stall",
            Self::Wipe => "wipe",
            Self::Clients => "clients",
            Self::Topology => "topology",
            Self::Machine => "machine",
        }
    }

    /// Why this machine does not support it; `None` if it does.
    pub fn obstacle(self) -> Option<&'static str> {
        match self {
            Self::Clock if faketime().is_none() => {
                Some("needs libfaketime (apt-get install faketime)")
            }
            Self::Disk => Disk::obstacle(),
            Self::Stall if !has_program("cc") => Some("needs cc (apt-get install build-essential)"),
            Self::Firewall => Firewall::obstacle(),
            _ => None,
        }
    }

    pub(super) fn lane(self) -> Lane {
        match self {
            Self::Kill | Self::Pause | Self::Disk | Self::Stall | Self::Wipe | Self::Machine => {
                Lane::Nodes
            }
            Self::Partition | Self::Latency | Self::Firewall => Lane::Network,
            Self::Clock => Lane::Clocks,
            Self::Clients => Lane::Clients,
            Self::Topology => Lane::Ring,
        }
    }

    /// Draws a fault of this kind for a cluster with `nodes` places.
    pub(super) fn draw(self, random: &mut ChaCha8Rng, nodes: usize) -> Box<dyn Fault> {
        match self {
            Self::Kill => Box::new(kill::draw(random, nodes)),
            Self::Pause => Box::new(pause::draw(random, nodes)),
            Self::Partition => Box::new(partition::draw(random, nodes)),
            Self::Latency => Box::new(network::draw(random, nodes)),
            Self::Firewall => Box::new(firewall::draw(random, nodes)),
            Self::Clock => Box::new(clock::draw(random, nodes)),
            Self::Disk => disk::draw(random, nodes),
            Self::Stall => Box::new(stall::draw(random, nodes)),
            Self::Wipe => Box::new(wipe::draw(random, nodes)),
            Self::Clients => Box::new(clients::draw(random)),
            Self::Topology => Box::new(topology::draw(random)),
            Self::Machine => Box::new(machine::draw(random, nodes)),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A fault that lasts for a while.
pub(super) trait Fault: fmt::Debug {
    /// Indexes of the affected nodes; empty for faults of the network or the clients.
    fn nodes(&self) -> Vec<usize>;

    /// Describes the fault in one line.
    fn what(&self) -> String;

    /// Whether it destroys data. Then it may begin only if all home replicas were equal, on
    /// complete disks, since data was last destroyed.
    fn destroys(&self) -> bool {
        false
    }

    /// Interval of calls to [`Self::tick`].
    fn every(&self) -> Option<Duration> {
        None
    }

    /// Begins the fault.
    fn begin(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError>;

    /// Continues the fault.
    fn tick(&mut self, _cluster: &mut Cluster) -> Result<(), HarnessError> {
        Ok(())
    }

    /// Ends the fault and repairs what it broke.
    fn end(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError>;
}

/// One node, a minority, a majority or all.
fn draw_nodes(random: &mut ChaCha8Rng, nodes: usize) -> Vec<usize> {
    let count = match random.random_range(0..8) {
        0..4 => 1,
        4 => nodes.saturating_sub(1) / 2,
        5 | 6 => nodes / 2 + 1,
        _ => nodes,
    };
    let first = random.random_range(0..nodes);
    let mut drawn: Vec<usize> = (0..count.max(1)).map(|next| (first + next) % nodes).collect();
    drawn.sort_unstable();
    drawn
}

/// `node 1` or `nodes 1, 3`.
fn names(nodes: &[usize]) -> String {
    let ids: Vec<String> = nodes.iter().map(|index| (index + 1).to_string()).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}
