//! A lost disk: the node returns with an empty one.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::super::cluster::Cluster;
use super::Fault;
use crate::processes::HarnessError;

/// How long another node misses writes before the disk is lost.
const ABSENCE: Duration = Duration::from_millis(1_500);

/// A node loses all its data.
#[derive(Debug)]
pub(super) struct Wipe {
    node: usize,
    /// This node is killed first and misses writes. Then the two return while all others are
    /// paused: as a quorum, they must not report acknowledged writes as missing.
    absent: Option<usize>,
    is_lost: bool,
}

pub(super) fn draw(random: &mut ChaCha8Rng, nodes: usize) -> Wipe {
    let node = random.random_range(0..nodes);
    let step = random.random_range(1..nodes.max(2));
    let absent = (2 < nodes && random.random_range(0..2) == 0).then(|| (node + step) % nodes);
    Wipe { node, absent, is_lost: false }
}

impl Wipe {
    fn lose_disk(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        self.is_lost = true;
        cluster.replace_disk(self.node, None)
    }

    fn pause_others(&self, cluster: &mut Cluster, is_paused: bool) -> Result<(), HarnessError> {
        let mut others =
            (0..cluster.len()).filter(|&it| it != self.node && Some(it) != self.absent);
        others.try_for_each(|other| cluster.pause(other, is_paused))
    }
}

impl Fault for Wipe {
    fn nodes(&self) -> Vec<usize> {
        [Some(self.node), self.absent].into_iter().flatten().collect()
    }

    fn what(&self) -> String {
        let absent = self.absent.map_or(String::new(), |absent| {
            format!(", after node {} has missed writes; then only these two are up", absent + 1)
        });
        format!("empty disk on node {}{absent}", self.node + 1)
    }

    fn destroys(&self) -> bool {
        true
    }

    fn every(&self) -> Option<Duration> {
        self.absent.map(|_| ABSENCE)
    }

    fn begin(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        match self.absent {
            Some(absent) => cluster.kill(absent),
            None => self.lose_disk(cluster),
        }
    }

    fn tick(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let Some(absent) = self.absent.filter(|_| !self.is_lost) else { return Ok(()) };
        self.lose_disk(cluster)?;
        self.pause_others(cluster, true)?;
        cluster.start(self.node)?;
        cluster.start(absent)
    }

    fn end(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        if !self.is_lost {
            self.lose_disk(cluster)?;
        }
        self.pause_others(cluster, false)?;
        self.nodes().into_iter().try_for_each(|node| cluster.start(node))
    }
}
