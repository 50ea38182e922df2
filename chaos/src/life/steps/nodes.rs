//! Nodes come, go, restart and stall, while clients write.

use std::time::Duration;

use rand::RngExt;
use rustix::process::Signal;

use super::super::failure::{Outcome, ensure};
use super::super::judge::REPLICAS;
use super::super::run::Life;
use super::super::wait::insist;
use super::write;
use crate::real::syncs::{self, STALLED};

/// How long a sync of a slow disk takes.
const SLOW: Duration = Duration::from_millis(30);

impl Life<'_> {
    pub(super) async fn add(&mut self) -> Outcome {
        let new = self.cluster.join(&self.access.client).await?.to_string();
        self.change_ring(&["add", &new], None).await
    }

    pub(super) async fn replace(&mut self) -> Outcome {
        let index = self.victim();
        let (old, new) =
            (self.cluster.node(index).id, self.cluster.join(&self.access.client).await?);
        self.change_ring(&["replace", &old.to_string(), &new.to_string()], Some(index)).await
    }

    pub(super) async fn remove(&mut self) -> Outcome {
        if self.cluster.members.len() <= REPLICAS {
            self.add().await?;
        }
        let index = self.victim();
        self.change_ring(&["remove", &self.cluster.node(index).id.to_string()], Some(index)).await
    }

    async fn change_ring(&mut self, order: &[&str], leaving: Option<usize>) -> Outcome {
        self.cluster.members.retain(|&index| Some(index) != leaving);
        self.access.brokers = self.cluster.brokers();
        self.access.addresses = self.cluster.addresses();
        self.cluster.run(&[&["ring"], order].concat()).await?;
        write(&self.access, &mut self.spaces).await?;
        self.cluster.run(&["ring", "status", "--wait"]).await?;
        let Some(index) = leaving else { return Ok(()) };
        insist("the node that has left to exit", async || {
            ensure(self.cluster.processes.take_ended(index).is_some(), || "it runs".to_owned())
        })
        .await
    }

    pub(super) async fn roll(&mut self) -> Outcome {
        for index in self.cluster.members.clone() {
            self.cluster.processes.stop(index)?;
            write(&self.access, &mut self.spaces).await?;
            self.revive(index).await?;
        }
        Ok(())
    }

    /// The node misses more than a change log holds.
    pub(super) async fn kill(&mut self) -> Outcome {
        let (index, delay) =
            (self.victim(), Duration::from_millis(self.random.random_range(0..50)));
        let killing = async {
            tokio::time::sleep(delay).await;
            Ok(self.cluster.processes.kill(index)?)
        };
        tokio::try_join!(write(&self.access, &mut self.spaces), killing)?;
        self.flood(self.settings.flood_bytes() / 2).await?;
        self.revive(index).await
    }

    pub(super) async fn crash(&mut self) -> Outcome {
        write(&self.access, &mut self.spaces).await?;
        self.cluster.kill_all()?;
        for &index in &self.cluster.members {
            self.cluster.processes.start(index)?;
        }
        self.cluster.wait_until_well().await
    }

    /// Topics get nothing: a batch that waits at the paused node may replace newer values (G2).
    pub(super) async fn pause(&mut self) -> Outcome {
        let index = self.victim();
        self.cluster.processes.signal(index, Signal::STOP)?;
        write(&self.access, self.spaces.iter_mut().filter(|it| !it.definition.is_topic())).await?;
        self.cluster.processes.signal(index, Signal::CONT)?;
        self.cluster.wait_until_well().await
    }

    /// As in a pause, topics get nothing while the disk hangs.
    pub(super) async fn stall(&mut self) -> Outcome {
        self.delay_all_syncs(SLOW)?;
        write(&self.access, &mut self.spaces).await?;
        let index = self.victim();
        syncs::delay(self.cluster.node(index), STALLED)?;
        write(&self.access, self.spaces.iter_mut().filter(|it| !it.definition.is_topic())).await?;
        self.delay_all_syncs(Duration::ZERO)?;
        self.cluster.wait_until_well().await
    }

    fn delay_all_syncs(&self, delay: Duration) -> Outcome {
        let mut members = self.cluster.members.iter();
        Ok(members.try_for_each(|&index| syncs::delay(self.cluster.node(index), delay))?)
    }
}
