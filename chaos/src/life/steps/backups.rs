//! Backups are made, pruned, and restored in place or into a new cluster.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::try_join_all;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::super::cluster::Cluster;
use super::super::failure::{Outcome, Problem, ensure};
use super::super::model::Space;
use super::super::retention::Retention;
use super::super::run::Life;
use super::super::wait::insist;
use super::super::{Kind, read, shop};
use super::write;

/// By partition and offset.
type Keys = BTreeMap<(u32, u64), Bytes>;

impl Life<'_> {
    pub(in crate::life) async fn back_up(&self) -> Outcome {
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
        let target = self.cluster.backups();
        self.back_up().await?;
        self.trim().await?;
        self.work_between_backups().await?;
        self.tell_shop(&["mark"]).await?;
        let keys = self.scratch_keys().await?;
        let (at_ms, then) = (self.mark_time().await?, self.spaces.clone());
        self.tell_shop(&["trade", "check"]).await?;
        self.work_between_backups().await?;
        if let Some(space) = self.spaces.iter().find(|it| it.kind == Kind::Orders) {
            // If this came back, the next writes would vanish.
            self.access.client.set_keyspace_ttl(space.name(), Duration::from_millis(1)).await?;
        }
        let mut command = vec!["backup", "create", &target];
        command.extend(self.random.random::<bool>().then_some("--full"));
        self.cluster.run(&command).await?;
        let later = std::mem::replace(&mut self.spaces, then);
        for (space, mut later) in self.spaces.iter_mut().zip(later) {
            for erasure in later.erasures.split_off(space.erasures.len()) {
                space.unannounced.push(erasure.clone());
                space.apply_erasure(erasure);
            }
        }

        self.replace_cluster().await?;
        let at = rfc3339(at_ms);
        self.say(&format!("  to {at}"));
        self.cluster.run(&["backup", "restore", &target, "--at", &at]).await?;
        self.go_on_restored(&keys).await
    }

    pub(super) async fn lose(&mut self) -> Outcome {
        let target = self.cluster.backups();
        self.work_between_backups().await?;
        self.tell_shop(&["mark"]).await?;
        self.back_up().await?;
        let one = self.spaces.choose(&mut self.random).map_or("default", Space::name);
        self.cluster.run(&["backup", "create", &target, "--full", "-k", one]).await?;
        let keys = self.scratch_keys().await?;

        self.replace_cluster().await?;
        self.cluster.run(&["backup", "create", &target]).await?;
        self.cluster.run(&["backup", "create", &target, "--full"]).await?;
        self.cluster.run(&["backup", "prune", &target, "--keep", "1ms"]).await?;
        self.cluster.run(&["backup", "restore", &target]).await?;
        self.go_on_restored(&keys).await
    }

    /// Puts the shop's keyspaces back in their place, as `docs/backup.md` describes.
    pub(super) async fn rewind(&self) -> Outcome {
        if self.shop.is_none() {
            self.say("  left out: there is no shop");
            return Ok(());
        }
        self.back_up().await?;
        self.tell_shop(&["mark"]).await?;
        let at = rfc3339(self.mark_time().await?);
        self.tell_shop(&["trade", "check"]).await?;
        self.back_up().await?;

        self.say(&format!("  to {at}"));
        let target = self.cluster.backups();
        let mut command = vec!["backup", "restore", &target, "--at", &at];
        for name in shop::KEYSPACES {
            self.cluster.run(&["keyspace", "drop", name, "--yes"]).await?;
            command.extend(["-k", name]);
        }
        self.cluster.run(&command).await?;
        self.tell_shop(&["resume"]).await.map(drop)
    }

    pub(super) async fn outage(&mut self) -> Outcome {
        self.cluster.run(&["keyspace", "create", "single", "-r", "1", "-p", "1"]).await?;
        let index = insist("the home of a new keyspace", async || {
            let homes = self.access.client.homes("single").await?.concat();
            let mut members = self.cluster.members.iter().copied();
            let home = members.find(|&index| homes.contains(&self.cluster.node(index).id));
            home.ok_or_else(|| Problem::Broken("it has none".to_owned()))
        })
        .await?;
        self.cluster.processes.stop(index)?;
        self.work_between_backups().await?;
        let target = self.cluster.backups();
        let (status, said) =
            self.cluster.attempt(&["backup", "create", &target, "--timeout", "4s"]).await?;
        let is_named = said.contains("keyspace single is not backed up");
        let is_alone = said.matches("is not backed up").count() == 1 && said.contains(" as of ");
        ensure(!status.success() && is_named && is_alone, || {
            format!("a backup that can read all but keyspace single: {status}: {said}")
        })?;
        self.revive(index).await?;
        self.cluster.run(&["keyspace", "drop", "single", "--yes"]).await
    }

    /// Ends the cluster, and starts an empty one of the same name.
    async fn replace_cluster(&mut self) -> Outcome {
        self.go_to(Cluster::start(self.settings)?).await
    }

    /// Ends the cluster, and goes on with another one.
    pub(super) async fn go_to(&mut self, next: Cluster) -> Outcome {
        self.dropped.clear();
        self.access.client.close().await;
        self.cluster.check_processes()?;
        self.cluster.kill_all()?;
        self.retired.push(std::mem::replace(self.cluster, next));
        self.access = self.cluster.connect(self.access.clock).await?;
        Ok(())
    }

    /// Checks that the records of `scratch` still have these keys, and brings the model and
    /// the shop up to date.
    pub(super) async fn go_on_restored(&mut self, keys: &Keys) -> Outcome {
        for (place, now) in self.scratch_keys().await? {
            let then = keys.get(&place).unwrap_or(&now);
            ensure(*then == now, || {
                format!("keyspace scratch: the key at {place:?} was {then:?}, and is {now:?}")
            })?;
        }
        for space in &mut self.spaces {
            space.restart_grace();
        }
        self.create_missing().await?;
        self.tell_shop(&["resume"]).await.map(drop)
    }

    /// The model does not know the keys that are generated for records without one.
    pub(super) async fn scratch_keys(&self) -> Outcome<Keys> {
        let Some(space) = self.spaces.iter().find(|it| it.kind == Kind::Scratch) else {
            return Ok(Keys::new());
        };
        let keyspace = self.access.client.keyspace(space.name());
        insist("the keys of scratch", async || read::keys(&keyspace).await).await
    }

    /// Writes and commits. A log of seconds gets nothing: if it dropped or compacted what the first
    /// backup lacks, no time between the two could be restored.
    pub(super) async fn work_between_backups(&mut self) -> Outcome {
        let is_brief =
            |space: &Space| space.retention == Retention::BRIEF || space.kind == Kind::Prices;
        let spaces = self.spaces.iter_mut().filter(|space| !is_brief(space));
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

fn rfc3339(at_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string()
}
