//! Reads a keyspace through every interface, and hands it to the judge.

use std::collections::BTreeMap;

use super::cluster::Access;
use super::failure::{Outcome, ensure};
use super::judge::{self, Entry, Logs, Reader};
use super::model::Space;
use super::read;
use super::retention::Retention;
use super::wait::{POLL, insist};
use crate::processes::PATIENCE;

impl Space {
    /// Compares its logs, values, histories and commits with the model.
    pub(super) async fn check(&mut self, access: &Access) -> Outcome {
        let checked = async {
            // First, while the index may still be behind.
            self.check_index(access).await?;
            let consumed = [self.check_changes(access).await?, self.check_fetches(access).await?];
            self.check_keys(access, &consumed).await?;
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
            let has_time = u128::from(began_ms - first_ms) < PATIENCE.as_millis();
            let mut is_whole = true;
            for partition in 0..self.definition.partitions() {
                let entries = logs.entry(partition).or_default();
                judge::log(self, partition, Reader::Library, entries, began_ms)?;
                let awaited = judge::awaited(self, partition, entries);
                ensure(awaited == 0 || has_time, || {
                    let end = self.end(partition);
                    format!(
                        "partition {partition} ends at offset {end}, and still lacks {awaited} acknowledged writes after {PATIENCE:?}"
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

    async fn check_fetches(&mut self, access: &Access) -> Outcome<Logs> {
        let mut consumed = Logs::new();
        for partition in 0..self.definition.partitions() {
            let (began_ms, end) = (access.clock.now_ms(), self.end(partition));
            let what = format!("partition {partition} up to offset {end} by Kafka's protocol");
            let fetch = async || read::fetch(&access.brokers, self.name(), partition, end).await;
            let entries = insist(&what, fetch).await?;
            self.apply_retention(access.clock.now_ms(), access.change_log_bytes);
            judge::log(self, partition, Reader::Kafka, &entries, began_ms)?;
            consumed.insert(partition, entries);
        }
        Ok(consumed)
    }

    async fn check_keys(&mut self, access: &Access, consumed: &[Logs]) -> Outcome {
        if !self.definition.has_key_index() {
            return Ok(());
        }
        let (keyspace, began_ms) = (access.client.keyspace(self.name()), access.clock.now_ms());
        let rows = insist("a scan", async || read::values(&keyspace).await).await?;
        judge::values(self, &rows, began_ms..access.clock.now_ms())?;
        consumed.iter().try_for_each(|it| judge::sink(self, it, &rows))?;
        let mut found = Vec::new();
        for key in self.histories().into_keys() {
            let what = format!("the history of {key:?}");
            found.push(insist(&what, async || read::history(&keyspace, key).await).await?);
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
