//! Backups are made, pruned, and restored into a new cluster.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::try_join_all;

use super::super::Kind;
use super::super::cluster::Cluster;
use super::super::failure::{Outcome, ensure};
use super::super::retention::Retention;
use super::super::run::Life;
use super::super::wait::insist;
use super::write;

impl Life<'_> {
    pub(super) async fn back_up(&self) -> Outcome {
        self.cluster.run(&["backup", "create", &self.cluster.backups()]).await
    }

    pub(super) async fn prune(&self) -> Outcome {
        let target = self.cluster.backups();
        self.back_up().await?;
        self.cluster.run(&["backup", "create", &target, "--full"]).await?;
        self.cluster.run(&["backup", "prune", &target, "--keep", "1ms"]).await?;
        self.cluster.run(&["backup", "verify", &target]).await
    }

    pub(super) async fn restore(&mut self) -> Outcome {
        // A restore changes the generated keys of records, and brings trimmed ones back.
        self.spaces.retain(|space| space.kind != Kind::Scratch);
        self.dropped.clear();
        self.back_up().await?;
        self.work_between_backups().await?;
        let (at_ms, then) = (self.mark_time().await?, self.spaces.clone());
        self.work_between_backups().await?;
        self.back_up().await?;
        self.spaces = then;

        let target = self.cluster.backups();
        self.access.client.close().await;
        self.cluster.check_processes()?;
        self.cluster.kill_all()?;
        self.retired.push(std::mem::replace(self.cluster, Cluster::start(self.settings)?));
        self.access = self.cluster.connect(self.access.clock).await?;
        let at =
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string();
        self.say(&format!("  to {at}"));
        let mut command = vec!["backup", "restore", &target, "--at", &at, "-k", "default"];
        command.extend(self.spaces.iter().flat_map(|space| ["-k", space.name()]));
        self.cluster.run(&command).await?;
        for space in &mut self.spaces {
            space.restart_grace();
        }
        self.create_missing().await
    }

    /// Writes and commits. A log of seconds gets nothing: if it dropped what the first backup
    /// lacks, no time between the two could be restored.
    async fn work_between_backups(&mut self) -> Outcome {
        let spaces = self.spaces.iter_mut().filter(|space| space.retention != Retention::BRIEF);
        try_join_all(spaces.map(async |space| {
            write(&self.access, [&mut *space]).await?;
            // A put that comes late is restored by its place in the log (G20), so it needs one.
            space.check_changes(&self.access).await.map_err(|it| it.at(&space.title()))?;
            space.commit(&self.access).await
        }))
        .await
        .map(drop)
    }

    /// A millisecond that no stamp so far is after, and that every later stamp is after.
    async fn mark_time(&self) -> Outcome<u64> {
        let keyspace = self.access.client.keyspace("default");
        let times = async || -> Outcome<Vec<u64>> {
            let ids = self.cluster.members.iter().map(|&index| self.cluster.node(index).id);
            let puts = ids.map(|id| keyspace.put(id.to_string(), "").coordinator(id).send());
            Ok(try_join_all(puts).await?.iter().map(|it| it.stamp.time.physical_ms()).collect())
        };
        let at_ms = times().await?.into_iter().fold(self.access.clock.now_ms(), u64::max);
        insist("the clocks to advance", async || {
            ensure(times().await?.iter().all(|&it| at_ms < it), || {
                format!("one is not past {at_ms}")
            })
        })
        .await?;
        Ok(at_ms)
    }
}
