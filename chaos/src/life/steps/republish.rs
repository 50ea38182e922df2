//! A log loses all its records, and its keyspace's values are published again while they change.
//!
//! This happens in a keyspace that lasts for one step, because the model of the others has no place
//! for a second version of a write.

use std::cell::Cell;

use rand::{Rng, RngExt};
use starling_client::{KeyspaceDefinition, KeyspaceSettings};

use super::super::cluster::Access;
use super::super::consumers::Consumer;
use super::super::failure::{Outcome, ensure};
use super::super::model::Space;
use super::super::run::Life;
use super::super::wait::insist;
use super::super::{Kind, judge, read};
use super::keyspaces::delete_records;
use super::{QUIET_BYTES, QUIET_SIZES};

const NAME: &str = "republished";

impl Life<'_> {
    pub(super) async fn republish(&mut self) -> Outcome {
        let kind = if self.random.random::<bool>() { Kind::Orders } else { Kind::Payments };
        let mut space = Space::new(kind, self.random.next_u64());
        let settings =
            KeyspaceSettings { name: NAME.into(), ..space.definition.settings().clone() };
        space.definition = KeyspaceDefinition::with_layout(settings, space.definition.layout());
        let access = &self.access;
        let create = async || Ok(access.client.define_keyspace(space.definition.clone()).await?);
        insist("a new keyspace", create).await?;

        let title = format!("keyspace {NAME} (like {kind:?})");
        space.lose_logs(access).await.map_err(|it| it.at(&title))?;
        let line = space.republish_amid_writes(access).await.map_err(|it| it.at(&title))?;
        self.say(&line);
        let consumers = Consumer::all(&self.settings.libraries);
        space.check_republished(access, &consumers).await.map_err(|it| it.at(&title))?;

        self.drop_keyspace(NAME).await?;
        self.access.client.purge_keyspace(NAME).await?;
        Ok(())
    }
}

impl Space {
    /// Writes values, and deletes their records. The model is not told, so it excuses no missing key.
    async fn lose_logs(&mut self, access: &Access) -> Outcome {
        self.pour(access, 4 * QUIET_BYTES, QUIET_SIZES).await?;
        self.check_changes(access).await?;
        for partition in 0..self.definition.partitions() {
            delete_records(access, NAME, partition, self.end(partition)).await?;
        }
        let keyspace = access.client.keyspace(NAME);
        insist("its records to go", async || {
            let logs = read::logs(&keyspace).await?;
            logs.iter().try_for_each(|(&partition, entries)| {
                let is_gone = entries.iter().all(|it| self.end(partition) <= it.offset);
                ensure(is_gone, || format!("partition {partition} still has some"))
            })
        })
        .await
    }

    /// Returns what has happened, for people.
    async fn republish_amid_writes(&mut self, access: &Access) -> Outcome<String> {
        // The other keys can only get into the log by being published again.
        self.keys /= 2;
        let keyspace = access.client.keyspace(NAME);
        let is_done = Cell::new(false);
        let republishing = async {
            let done = insist("a republishing", async || Ok(keyspace.republish().await?)).await;
            is_done.set(true);
            done
        };
        let writing = async {
            while !is_done.get() {
                self.pour(access, QUIET_BYTES / 2, QUIET_SIZES).await?;
            }
            Outcome::Ok(())
        };
        let (done, ()) = tokio::try_join!(republishing, writing)?;
        Ok(format!(
            "  {:?}: {} keys published, {} changed meanwhile",
            self.kind, done.keys, done.skipped
        ))
    }

    /// A scan has the last writes, and every new consumer ends with all of them.
    async fn check_republished(&mut self, access: &Access, consumers: &[Consumer]) -> Outcome {
        let (keyspace, began_ms) = (access.client.keyspace(NAME), access.clock.now_ms());
        let rows = insist("a scan", async || read::values(&keyspace).await).await?;
        judge::values(self, &rows, began_ms..access.clock.now_ms())?;
        // Puts are acknowledged before they are in the log.
        let changes = insist("a consumer to end with the scan", async || {
            let logs = read::logs(&keyspace).await?;
            judge::sink(self, &logs, &logs, &rows)?;
            Ok(logs)
        })
        .await?;
        judge::never_older(&changes)?;
        for consumer in consumers {
            let logs = self.consume(access, consumer, &changes).await?;
            judge::sink(self, &changes, &logs, &rows).map_err(|it| it.at(consumer.name()))?;
        }
        Ok(())
    }
}
