//! Slow, lossy and narrow links.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::super::cluster::Cluster;
use super::super::proxy::Quality;
use super::Fault;
use crate::processes::HarnessError;

/// The links of one node, or all links, are bad.
#[derive(Debug)]
pub(super) struct Weather {
    node: Option<usize>,
    quality: Quality,
}

pub(super) fn draw(random: &mut ChaCha8Rng, nodes: usize) -> Weather {
    let node = (random.random_range(0..2) == 0).then(|| random.random_range(0..nodes));
    let mut quality = Quality::default();
    let delay_us = 1_000 << random.random_range(0..8);
    match random.random_range(0..5) {
        0 => quality.delay_us = delay_us,
        1 => quality.jitter_us = delay_us,
        2 => {
            quality.lost = random.random_range(10..200);
            quality.repeated = random.random_range(0..100);
        }
        3 => quality.bytes_per_second = 20_000 << random.random_range(0..6),
        _ => {
            quality = Quality {
                delay_us,
                jitter_us: delay_us / 2,
                lost: random.random_range(0..80),
                repeated: random.random_range(0..50),
                bytes_per_second: 0,
            }
        }
    }
    Weather { node, quality }
}

impl Fault for Weather {
    fn nodes(&self) -> Vec<usize> {
        self.node.into_iter().collect()
    }

    fn what(&self) -> String {
        let Quality { delay_us, jitter_us, lost, repeated, bytes_per_second } = self.quality;
        let mut parts = Vec::new();
        let (least_ms, most_ms) = (delay_us / 1000, (delay_us + jitter_us) / 1000);
        match jitter_us {
            0 if delay_us == 0 => {}
            0 => parts.push(format!("delayed by {least_ms} ms")),
            _ => parts.push(format!("delayed by {least_ms} to {most_ms} ms")),
        }
        if lost + repeated > 0 {
            parts.push(format!("{lost} ‰ lost, {repeated} ‰ duplicated"));
        }
        if bytes_per_second > 0 {
            parts.push(format!("limited to {} kB/s", bytes_per_second / 1000));
        }
        let whose =
            self.node.map_or("all links".to_owned(), |node| format!("links of node {}", node + 1));
        format!("{whose}: {}", parts.join(", "))
    }

    fn begin(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let is_bad = |from, to| self.node.is_none_or(|node| node == from || node == to);
        cluster.network.shape(
            |from, to| {
                if is_bad(from, to) { self.quality } else { Quality::default() }
            },
        );
        Ok(())
    }

    fn end(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        cluster.network.shape(|_, _| Quality::default());
        Ok(())
    }
}
