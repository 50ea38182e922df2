//! Keyspaces are created, altered, trimmed, dropped and brought back, and their keys erased.

use futures_util::future::try_join_all;
use rand::Rng;
use rand::seq::{IndexedRandom, IteratorRandom};
use starling_client::KeyspaceSetting;

use super::super::cluster::Access;
use super::super::failure::{Outcome, ensure};
use super::super::model::Space;
use super::super::retention::Retention;
use super::super::run::Life;
use super::super::wait::insist;
use super::super::{Kind, files};
use crate::real::kafka;

const TRIM_TIMEOUT_MS: i32 = 10_000;

impl Life<'_> {
    /// Creates those keyspaces of the run that the model does not have.
    pub(in crate::life) async fn create_missing(&mut self) -> Outcome {
        for &kind in &self.settings.keyspaces {
            if !self.spaces.iter().chain(&self.dropped).any(|space| space.kind == kind) {
                let create =
                    async || Ok(self.access.client.define_keyspace(kind.definition()).await?);
                insist("a new keyspace", create).await?;
                let mut space = Space::new(kind, self.random.next_u64());
                space.create_schema(&self.access).await?;
                space.create_index(&self.access).await?;
                space.create_queue(&self.access).await?;
                self.spaces.push(space);
            }
        }
        Ok(())
    }

    pub(super) async fn alter(&mut self) -> Outcome {
        let spaces = self.spaces.iter_mut().filter(|it| it.retention != Retention::Compacted);
        let Some(space) = spaces.choose(&mut self.random) else { return Ok(()) };
        let mut choices = vec![Retention::Default, Retention::Forever, Retention::MONTH];
        // Expiries cannot be held back between the two backups of a restore.
        if self.settings.keyspaces.contains(&Kind::Brief) && space.kind.ttl_ms().is_none() {
            choices.extend([Retention::BRIEF, Retention::CAPPED]);
        }
        choices.retain(|choice| *choice != space.retention);
        let retention = *choices.choose(&mut self.random).expect("two are left");
        let (age, bytes) = retention.settings();
        let settings = [KeyspaceSetting::LogRetention(age), KeyspaceSetting::LogBytes(bytes)];
        self.access.client.alter_keyspace(space.name(), settings).await?;
        space.apply_retention(self.access.clock.now_ms(), self.access.change_log_bytes);
        let line = format!("  {}: from {:?} to {retention:?}", space.name(), space.retention);
        space.retention = retention;
        space.restart_grace();
        self.say(&line);
        Ok(())
    }

    pub(super) async fn trim(&mut self) -> Outcome {
        let Some(space) = self.spaces.iter_mut().find(|it| it.kind == Kind::Scratch) else {
            self.say("  left out: there is no keyspace scratch");
            return Ok(());
        };
        for partition in 0..space.definition.partitions() {
            let offset = space.end(partition) / 2;
            delete_records(&self.access, space.name(), partition, offset).await?;
            space.trim(partition, offset);
        }
        Ok(())
    }

    pub(super) async fn erase(&mut self) -> Outcome {
        try_join_all(self.spaces.iter_mut().map(|it| it.erase(&self.access))).await?;
        self.cluster.run(&["erase", "--now"]).await?;
        let erased =
            self.spaces.iter().chain(&self.dropped).flat_map(Space::erased_bytes).collect();
        let found = self
            .cluster
            .members
            .iter()
            .find_map(|&index| files::find_any(&self.cluster.node(index).data_dir(), &erased));
        self.say(&format!("  searched for {} values", erased.len()));
        ensure(found.is_none(), || format!("an erased value is still in {found:?}"))
    }

    /// Drops the keyspace of this kind, or any.
    pub(super) async fn drop_one(&mut self, kind: Option<Kind>) -> Outcome {
        let fits = |index: &usize| kind.is_none_or(|kind| kind == self.spaces[*index].kind);
        let Some(index) = (0..self.spaces.len()).filter(fits).choose(&mut self.random) else {
            return Ok(());
        };
        let space = self.spaces.remove(index);
        self.say(&format!("  {} is dropped", space.name()));
        self.drop_keyspace(space.name()).await?;
        self.dropped.push(space);
        Ok(())
    }

    /// Drops a keyspace, and waits until it is no longer listed.
    pub(super) async fn drop_keyspace(&self, name: &str) -> Outcome {
        let client = &self.access.client;
        client.drop_keyspace(name).await?;
        insist("the drop", async || {
            ensure(client.keyspace_definition(name).await?.is_none(), || {
                format!("keyspace {name} is listed")
            })
        })
        .await
    }

    pub(super) async fn undrop(&mut self) -> Outcome {
        if self.dropped.is_empty() {
            self.drop_one(None).await?;
        }
        while let Some(mut space) = self.dropped.pop() {
            self.cluster.run(&["keyspace", "undrop", space.name()]).await?;
            space.restart_grace();
            self.spaces.push(space);
        }
        Ok(())
    }

    pub(super) async fn purge(&mut self, kind: Option<Kind>) -> Outcome {
        self.drop_one(kind).await?;
        if let Some(space) = self.dropped.pop() {
            self.access.client.purge_keyspace(space.name()).await?;
        }
        self.create_missing().await
    }
}

/// Deletes the records of a partition before this offset, by Kafka's protocol.
pub(super) async fn delete_records(
    access: &Access,
    keyspace: &str,
    partition: u32,
    offset: u64,
) -> Outcome {
    insist("records to be deleted", async || {
        let client = kafka::connect(&access.brokers, keyspace, partition.cast_signed()).await?;
        Ok(client.delete_records(offset.cast_signed(), TRIM_TIMEOUT_MS).await?)
    })
    .await
}
