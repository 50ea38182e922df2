//! Takes the steps. Each leaves a cluster that its operator was told is whole, and a model that
//! says what is in it.

mod backups;
mod disks;
mod growth;
mod keyspaces;
mod nodes;
mod republish;
mod standbys;

use futures_util::future::try_join_all;
use rand::RngExt;

use super::cluster::Access;
use super::failure::Outcome;
use super::model::Space;
use super::run::Life;
use super::{Kind, Step};

/// What a quiet keyspace gets in a step that writes, and the sizes of its values.
const QUIET_BYTES: usize = 4 << 10;
const QUIET_SIZES: std::ops::Range<usize> = 8..400;

impl Life<'_> {
    pub(super) async fn take(&mut self, step: Step) -> Outcome {
        match step {
            Step::Write => write(&self.access, &mut self.spaces).await,
            Step::Flood => self.flood(self.settings.flood_bytes()).await,
            Step::Age => {
                try_join_all(self.spaces.iter_mut().map(|it| it.age(&self.access))).await.map(drop)
            }
            Step::Alter => self.alter().await,
            Step::Trim => self.trim().await,
            Step::Erase => self.erase().await,
            Step::Republish => Box::pin(self.republish()).await,
            Step::Drop => self.drop_one(None).await,
            Step::Undrop => self.undrop().await,
            Step::Purge => self.purge(None).await,
            Step::Add => self.add().await,
            Step::Replace => self.replace().await,
            Step::Remove => self.remove().await,
            Step::Roll => self.roll().await,
            Step::Backup => self.back_up().await,
            Step::Prune => self.prune().await,
            Step::Restore => self.restore().await,
            Step::Lose => self.lose().await,
            Step::Rewind => self.rewind().await,
            Step::Move => self.switch_over(true).await,
            Step::Failover => self.switch_over(false).await,
            Step::Grow => self.grow().await,
            Step::Order => self.order().await,
            Step::Outage => self.outage().await,
            Step::Kill => self.kill().await,
            Step::Crash => self.crash().await,
            Step::Pause => self.pause().await,
            Step::Stall => self.stall().await,
            Step::Wipe => self.wipe().await,
            Step::Damage => self.damage().await,
            Step::Discard => {
                self.damage().await?;
                self.purge(Some(Kind::Ledger)).await
            }
            Step::Repair => self.repair().await,
            Step::Fill => self.fill().await,
        }
    }

    /// Spreads this many bytes over the busy keyspaces.
    async fn flood(&mut self, bytes: usize) -> Outcome {
        let shares = self.spaces.iter().map(|space| space.kind.share()).sum::<usize>().max(1);
        let pouring = self.spaces.iter_mut().map(|space| {
            space.pour(&self.access, bytes * space.kind.share() / shares, space.kind.flood_sizes())
        });
        try_join_all(pouring).await.map(drop)
    }

    /// Picks the next node to be hit, and says so.
    fn victim(&mut self) -> usize {
        let index = self.cluster.victim();
        self.say(&format!("  node {}", self.cluster.node(index).id));
        index
    }

    /// Starts a node, and waits for the cluster.
    async fn revive(&mut self, index: usize) -> Outcome {
        self.cluster.processes.start(index)?;
        self.cluster.wait_until_well().await
    }
}

/// Writes a little to each of these keyspaces, takes some of their jobs, and erases keys in some.
async fn write(access: &Access, spaces: impl IntoIterator<Item = &mut Space>) -> Outcome {
    try_join_all(spaces.into_iter().map(async |space| {
        space.challenge_schema(access).await?;
        space.pour(access, QUIET_BYTES, QUIET_SIZES).await?;
        space.work(access).await?;
        if space.random.random_ratio(1, 3) { space.erase(access).await } else { Ok(()) }
    }))
    .await
    .map(drop)
}
