//! Reads a keyspace through every interface, and hands it to the judge.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::try_join_all;
use starling_client::Keyspace;

use super::cluster::Access;
use super::consumers::Consumer;
use super::failure::{Outcome, ensure};
use super::judge::{self, Entry, Event, Logs, Reader};
use super::model::Space;
use super::read;
use super::retention::Retention;
use super::wait::{POLL, insist};
use crate::processes::HARNESS_TIMEOUT;

/// Histories that are read at once. Their requests then share packets and wake-ups.
const HISTORIES_AT_ONCE: usize = 8;

impl Space {
    /// Compares its logs, values, histories, commits and jobs with the model. If it has a key index,
    /// these consumers read it too.
    pub(super) async fn check(&mut self, access: &Access, consumers: &[Consumer]) -> Outcome {
        let checked = async {
            // First, while the index may still be behind.
            self.check_index(access).await?;
            let changes = self.check_changes(access).await?;
            self.check_schema(access, &changes).await?;
            let fetched = self.check_fetches(access, &changes).await?;
            if self.definition.has_key_index() {
                let mut consumed = vec![("Kafka's protocol", fetched)];
                for consumer in consumers {
                    consumed
                        .push((consumer.name(), self.consume(access, consumer, &changes).await?));
                }
                self.check_values(access, &changes, &consumed).await?;
                self.check_histories(access).await?;
            }
            self.check_queue(access, &changes).await?;
            self.check_commits(access).await
        };
        checked.await.map_err(|problem| problem.at(&self.title()))
    }

    /// Waits until its logs have dropped what a short retention ends. The judge bounds the wait.
    pub(super) async fn age(&mut self, access: &Access) -> Outcome {
        while [Retention::BRIEF, Retention::CAPPED].contains(&self.retention) {
            let served = self.check_changes(access).await.map_err(|it| it.at(&self.title()))?;
            let is_doomed = |entry: &Entry| {
                entry.event.serial.map(|serial| &self.records[serial]).is_some_and(|record| {
                    let will_go = self.retention == Retention::BRIEF || record.due_ms.is_some();
                    will_go && record.offset == Some(entry.offset)
                })
            };
            if !served.values().flatten().any(is_doomed) {
                break;
            }
            tokio::time::sleep(10 * POLL).await;
        }
        Ok(())
    }

    pub(super) fn title(&self) -> String {
        format!("keyspace {} (retention {:?})", self.name(), self.retention)
    }

    /// Reads the logs until all puts have reached them; returns what they serve.
    pub(super) async fn check_changes(&mut self, access: &Access) -> Outcome<Logs> {
        let (keyspace, first_ms) = (access.client.keyspace(self.name()), access.clock.now_ms());
        let mut pause = POLL;
        loop {
            let began_ms = access.clock.now_ms();
            let mut logs = insist("its logs", async || read::logs(&keyspace).await).await?;
            for (partition, entries) in &logs {
                judge::learn(self, *partition, entries);
            }
            self.apply_retention(access.clock.now_ms(), access.change_log_bytes);
            let has_time = u128::from(began_ms - first_ms) < HARNESS_TIMEOUT.as_millis();
            let mut is_whole = true;
            for partition in 0..self.definition.partitions() {
                let entries = logs.entry(partition).or_default();
                judge::log(self, partition, Reader::Library, entries, began_ms)?;
                let awaited = judge::awaited(self, partition, entries);
                ensure(awaited == 0 || has_time, || {
                    let end = self.end(partition);
                    format!(
                        "partition {partition} ends at offset {end}, and still lacks {awaited} acknowledged writes after {HARNESS_TIMEOUT:?}"
                    )
                })?;
                is_whole &= awaited == 0;
            }
            if is_whole {
                return Ok(logs);
            }
            tokio::time::sleep(pause).await;
            pause += POLL;
        }
    }

    /// Fetches at least as far as the library has got in `changes`.
    async fn check_fetches(&mut self, access: &Access, changes: &Logs) -> Outcome<Logs> {
        let mut consumed = Logs::new();
        for partition in 0..self.definition.partitions() {
            let last = changes.get(&partition).and_then(|log| log.iter().rfind(|it| !it.is_hidden));
            let end = last.map_or(0, |it| it.offset + 1).max(self.end(partition));
            let began_ms = access.clock.now_ms();
            let what = format!("partition {partition} up to offset {end} by Kafka's protocol");
            let fetch = async || read::fetch(&access.brokers, self.name(), partition, end).await;
            let entries = insist(&what, fetch).await?;
            self.apply_retention(access.clock.now_ms(), access.change_log_bytes);
            judge::log(self, partition, Reader::Kafka, &entries, began_ms)?;
            consumed.insert(partition, entries);
        }
        Ok(consumed)
    }

    /// A scan agrees with the model, with the library's `changes`, and with what each of the named
    /// consumers has read after those.
    async fn check_values(
        &mut self,
        access: &Access,
        changes: &Logs,
        consumed: &[(&str, Logs)],
    ) -> Outcome {
        let (keyspace, began_ms) = (access.client.keyspace(self.name()), access.clock.now_ms());
        let rows = insist("a scan", async || read::values(&keyspace).await).await?;
        judge::values(self, &rows, began_ms..access.clock.now_ms())?;
        self.apply_retention(access.clock.now_ms(), access.change_log_bytes);
        judge::sink(self, changes, changes, &rows).map_err(|it| it.at("the client for Rust"))?;
        consumed.iter().try_for_each(|(name, logs)| {
            judge::sink(self, changes, logs, &rows).map_err(|it| it.at(name))
        })
    }

    async fn check_histories(&mut self, access: &Access) -> Outcome {
        let keyspace = access.client.keyspace(self.name());
        let keys: Vec<Bytes> = self.histories().into_keys().cloned().collect();
        let mut found = Vec::new();
        for some in keys.chunks(HISTORIES_AT_ONCE) {
            found.extend(try_join_all(some.iter().map(|key| history(&keyspace, key))).await?);
        }
        self.apply_retention(access.clock.now_ms(), access.change_log_bytes);
        let mut histories = self.histories().into_values().zip(found);
        histories.try_for_each(|(writes, versions)| judge::history(self, &writes, &versions))
    }

    async fn check_commits(&self, access: &Access) -> Outcome {
        let (client, name) = (&access.client, self.name());
        let found: BTreeMap<_, _> = insist("the offsets of its group", async || {
            let id = client.keyspace_definition(name).await?.map(|(id, _)| id);
            let offsets = client.group(name).offsets().await?.into_iter();
            Ok(offsets.filter(|it| Some(it.id) == id).map(|it| (it.partition, it.offset)).collect())
        })
        .await?;
        ensure(found == self.commits, || {
            format!(
                "its group committed {:?} (partition: offset), and is at {found:?}",
                self.commits
            )
        })
    }
}

async fn history(keyspace: &Keyspace, key: &Bytes) -> Outcome<Vec<Event>> {
    insist(&format!("the history of {key:?}"), async || read::history(keyspace, key).await).await
}
