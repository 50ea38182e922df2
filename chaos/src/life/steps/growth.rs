//! Keyspaces get more partitions, or become ordered.

use futures_util::future::try_join_all;
use rand::seq::IteratorRandom;
use starling_client::{KeyspaceDefinition, KeyspaceSettings};

use super::super::failure::{Outcome, Problem};
use super::super::model::Space;
use super::super::run::Life;
use super::super::wait::insist;
use super::super::{bank, shop};
use super::write;

/// Keyspaces stop growing at this many partitions, because they have few keys.
const PARTITIONS_MAX: u32 = 8;

impl Life<'_> {
    pub(super) async fn grow(&mut self) -> Outcome {
        self.tell_shop(&["mark"]).await?;
        self.double(bank::RECEIPTS).await?;
        if self.shop.is_some() {
            self.double(shop::KEYSPACES[0]).await?;
        }
        for index in self.choose_tables() {
            write(&self.access, [&mut self.spaces[index]]).await?;
            let partitions = self.double(self.spaces[index].name()).await?;
            let space = &mut self.spaces[index];
            space.split(partitions);
            space.grown_at =
                self.access.client.keyspace(space.name()).changes().await?.cursor().offsets;
        }
        self.tell_shop(&["trade"]).await.map(drop)
    }

    pub(super) async fn order(&mut self) -> Outcome {
        let names: Vec<String> =
            self.choose_tables().into_iter().map(|it| self.spaces[it].name().to_owned()).collect();
        self.say(&format!("  {}", names.join(", ")));
        let ordering = try_join_all(names.iter().map(|it| self.access.client.order_keyspace(it)));
        let writing = write(&self.access, &mut self.spaces);
        tokio::try_join!(writing, async { Ok(ordering.await?) }).map(drop)
    }

    /// The indexes of two of the keyspaces that are not topics.
    fn choose_tables(&mut self) -> Vec<usize> {
        let tables = (0..self.spaces.len()).filter(|it| !self.spaces[*it].definition.is_topic());
        tables.sample(&mut self.random, 2)
    }

    /// Gives a keyspace twice its partitions, up to the limit. Returns how many it has then.
    async fn double(&self, name: &str) -> Outcome<u32> {
        let known = self.access.client.keyspace_definition(name).await?;
        let (_, known) = known.ok_or_else(|| Problem::Broken(format!("{name} is missing")))?;
        let partitions = PARTITIONS_MAX.min(2 * known.partitions());
        self.say(&format!("  {name} to {partitions} partitions"));
        let (count, scratch) = (partitions.to_string(), self.cluster.backups() + "-scratch");
        let command = ["keyspace", "grow", name, "--partitions", &count, "--via", &scratch];
        // The command refuses its last step until the leases of abandoned jobs have ended.
        insist("a growth", async || self.cluster.run(&command).await).await?;
        Ok(partitions)
    }
}

impl Space {
    /// Its keyspace has grown to this many partitions.
    fn split(&mut self, partitions: u32) {
        let parents = self.definition.partitions();
        let settings = KeyspaceSettings { partitions, ..self.definition.settings().clone() };
        let grown = KeyspaceDefinition::new(settings).with_ttl(self.definition.ttl());
        let is_compacted = self.definition.has_compacted_log();
        self.definition = if is_compacted { grown.with_compacted_log() } else { grown };
        for record in &mut self.records {
            record.partition =
                self.definition.partition_of(record.key.as_deref().unwrap_or_default());
        }
        let children = |parent: u32| (parent..partitions).step_by(parents as usize);
        let in_all = |(parent, offset)| children(parent).map(move |child| (child, offset));
        self.commits = std::mem::take(&mut self.commits).into_iter().flat_map(in_all).collect();
        let erased = std::mem::take(&mut self.erased_offsets);
        self.erased_offsets = erased.into_iter().flat_map(in_all).collect();
        self.jobs.split(|key| self.definition.partition_of(key));
    }
}
