//! Disks whose syncs are slow, or do not end.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::super::cluster::Cluster;
use super::super::syncs::STALLED;
use super::{Fault, draw_nodes, names};
use crate::processes::HarnessError;

/// Each sync takes longer.
#[derive(Debug)]
pub(super) struct Stall {
    nodes: Vec<usize>,
    delay: Duration,
}

pub(super) fn draw(random: &mut ChaCha8Rng, nodes: usize) -> Stall {
    let slow = Duration::from_millis(20 << random.random_range(0..7));
    let delay = if random.random_ratio(1, 3) { STALLED } else { slow };
    Stall { nodes: draw_nodes(random, nodes), delay }
}

impl Fault for Stall {
    fn nodes(&self) -> Vec<usize> {
        self.nodes.clone()
    }

    fn what(&self) -> String {
        if self.delay == STALLED {
            format!("stalled disk on {}", names(&self.nodes))
        } else {
            format!("slow disk on {}: a sync takes {:?}", names(&self.nodes), self.delay)
        }
    }

    fn begin(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.nodes.iter().try_for_each(|&node| cluster.delay_syncs(node, self.delay))
    }

    fn end(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.nodes.iter().try_for_each(|&node| cluster.delay_syncs(node, Duration::ZERO))
    }
}
