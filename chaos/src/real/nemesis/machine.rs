//! A whole machine fails, with all its nodes and their disks.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::super::cluster::Cluster;
use super::{Fault, names};
use crate::processes::HarnessError;

/// The nodes take turns among this many machines, each of which is a zone.
pub(in crate::real) const MACHINES: usize = 3;

/// How a machine fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Crash,
    Freeze,
    /// It returns with empty disks.
    Loss,
}

/// All nodes of a machine fail at once.
#[derive(Debug)]
pub(super) struct Machine {
    nodes: Vec<usize>,
    failure: Failure,
}

pub(super) fn draw(random: &mut ChaCha8Rng, nodes: usize) -> Machine {
    let first = random.random_range(0..MACHINES.min(nodes));
    let failure = [Failure::Crash, Failure::Freeze, Failure::Loss][random.random_range(0..3)];
    Machine { nodes: (first..nodes).step_by(MACHINES).collect(), failure }
}

impl Fault for Machine {
    fn nodes(&self) -> Vec<usize> {
        self.nodes.clone()
    }

    fn what(&self) -> String {
        let happens = match self.failure {
            Failure::Crash => "crashes",
            Failure::Freeze => "freezes",
            Failure::Loss => "loses all its disks",
        };
        format!("the machine of {} {happens}", names(&self.nodes))
    }

    fn destroys(&self) -> bool {
        self.failure == Failure::Loss
    }

    fn begin(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.nodes.iter().try_for_each(|&node| match self.failure {
            Failure::Crash => cluster.kill(node),
            Failure::Freeze => cluster.pause(node, true),
            Failure::Loss => cluster.replace_disk(node, None),
        })
    }

    fn end(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.nodes.iter().try_for_each(|&node| match self.failure {
            Failure::Freeze => cluster.pause(node, false),
            Failure::Crash | Failure::Loss => cluster.start(node),
        })
    }
}
