//! Compares the bank's books with each other, and with what the tellers were told.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use rand::seq::IteratorRandom;
use serde_json::Value;
use starling_client::{Client, Keyspace};
use starling_event::is_lock_key;

use super::super::cluster::{Access, Cluster};
use super::super::failure::{Outcome, ensure};
use super::super::read;
use super::super::wait::{POLL, insist};
use super::{ACCOUNTS, Bank, INDEX, RECEIPTS, queue};

/// The names under which the keyspaces are restored for a drill.
const DRILLED: [&str; 2] = ["bank-accounts-then", "bank-receipts-then"];
/// A drill restores the moment of one of this many latest transfers.
const RECENT: usize = 40;
const JOBS_AT_ONCE: u32 = 500;

/// The accounts whose balance is not 0.
type Balances = BTreeMap<i64, i64>;

/// A number in a JSON object; 0 if it is missing.
pub(super) fn field(value: &[u8], name: &str) -> i64 {
    serde_json::from_slice::<Value>(value).ok().and_then(|it| it[name].as_i64()).unwrap_or(0)
}

fn serial_of(key: &[u8]) -> Option<u64> {
    str::from_utf8(key).ok()?.strip_prefix("receipt/")?.parse().ok()
}

fn balances<'a>(rows: impl Iterator<Item = (&'a Bytes, &'a Bytes)>) -> Balances {
    let number = |key: &[u8]| String::from_utf8_lossy(key).parse().unwrap_or(-1);
    rows.map(|(key, value)| (number(key), field(value, "balance"))).filter(|it| it.1 != 0).collect()
}

/// Checks that the balances are what the receipts add up to. Returns both.
async fn check_books(
    accounts: &Keyspace,
    receipts: &Keyspace,
) -> Outcome<(Balances, BTreeSet<u64>)> {
    let rows = insist("the accounts", async || Ok(accounts.scan("").collect().await?)).await?;
    let found = balances(rows.iter().map(|row| (&row.key, &row.version.payload)));
    let rows =
        insist("the receipts", async || Ok(receipts.scan("receipt/").collect().await?)).await?;
    let mut expected = Balances::new();
    for receipt in rows.iter().map(|row| &row.version.payload) {
        *expected.entry(field(receipt, "from")).or_default() -= field(receipt, "amount");
        *expected.entry(field(receipt, "to")).or_default() += field(receipt, "amount");
    }
    expected.retain(|_, balance| *balance != 0);
    ensure(found == expected, || {
        format!("the balances are {found:?}, and the receipts add up to {expected:?}")
    })?;
    Ok((found, rows.iter().filter_map(|row| serial_of(&row.key)).collect()))
}

impl Bank {
    /// Checks the values, the index, the logs and the queue. No transfer may be under way.
    pub(in crate::life) async fn audit(&mut self, access: &Access) -> Outcome {
        let audited = async {
            let client = &access.client;
            let accounts = client.keyspace(ACCOUNTS);
            let (found, serials) = check_books(&accounts, &client.keyspace(RECEIPTS)).await?;
            self.check_serials("a scan", serials.into_iter().collect())?;
            let index = accounts.index(INDEX);
            let rows = insist("a query", async || Ok(index.query().collect().await?)).await?;
            let indexed = balances(rows.iter().map(|row| (&row.key, &row.version.payload)));
            ensure(indexed == found, || format!("a query has {indexed:?} instead of {found:?}"))?;
            self.check_logs(access).await?;
            self.check_queue(client).await
        };
        audited.await.map_err(|problem| problem.at("the bank"))
    }

    /// A reader has each receipt of a transfer that has happened once, and no other.
    fn check_serials(&self, reader: &str, mut serials: Vec<u64>) -> Outcome {
        serials.sort_unstable();
        ensure(serials.iter().eq(self.done.keys()), || {
            let mut pairs = serials.iter().zip(self.done.keys());
            let first = pairs.find(|(found, done)| found != done);
            let (found, done) = (serials.len(), self.done.len());
            format!(
                "{reader} has {found} receipts of {done} transfers, and first differs in {first:?}"
            )
        })
    }

    /// The library and Kafka's protocol serve every receipt, and no lock.
    async fn check_logs(&self, access: &Access) -> Outcome {
        let receipts = access.client.keyspace(RECEIPTS);
        let check = |reader: &str, keys: Vec<Bytes>| {
            ensure(!keys.iter().any(|key| is_lock_key(key)), || {
                format!("{reader} has served a lock")
            })?;
            self.check_serials(reader, keys.iter().filter_map(|key| serial_of(key)).collect())
        };
        // A replica may learn of the last cut a moment after its transaction was answered.
        insist("the logs", async || {
            let logs = read::logs(&receipts).await?;
            let mut fetched = Vec::new();
            for (partition, entries) in &logs {
                let end = entries.iter().rfind(|it| !it.is_hidden).map_or(0, |it| it.offset + 1);
                fetched.extend(read::fetch(&access.brokers, RECEIPTS, *partition, end).await?);
            }
            check(
                "the library",
                logs.into_values().flatten().filter_map(|it| it.event.key).collect(),
            )?;
            check("Kafka's protocol", fetched.into_iter().filter_map(|it| it.event.key).collect())
        })
        .await
    }

    /// Every receipt is a job, and no lock is.
    async fn check_queue(&mut self, client: &Client) -> Outcome {
        let queue = queue(client);
        let mut has_lock = false;
        insist("the receipts' jobs", async || {
            loop {
                let jobs = queue.receive().max(JOBS_AT_ONCE).wait(POLL).await?;
                has_lock |= jobs.iter().any(|job| is_lock_key(&job.change().key));
                self.jobs.extend(jobs.iter().filter_map(|job| serial_of(&job.change().key)));
                if jobs.is_empty() {
                    return self.check_serials("the queue", self.jobs.iter().copied().collect());
                }
                queue.acknowledge(&jobs).await?;
            }
        })
        .await?;
        ensure(!has_lock, || "the queue has handed out a lock".to_owned())
    }

    /// The time of the first event of a recent transfer. Its other events may come later.
    ///
    /// The transfer is one whose moment the backups can restore.
    pub(in crate::life) fn draw_moment(&mut self) -> Option<u64> {
        let recent = self.done.range(self.last_unrestorable + 1..).rev().take(RECENT);
        recent.map(|(_, ms)| *ms).filter(|ms| *ms > 0).choose(&mut self.random)
    }

    /// Restores the bank under other names, to a time or from the newest backup, and checks its books.
    pub(in crate::life) async fn drill(
        &self,
        cluster: &Cluster,
        client: &Client,
        at_ms: Option<u64>,
    ) -> Outcome {
        let target = cluster.backups();
        let at = at_ms.map(|ms| {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
        });
        for (name, drilled) in [ACCOUNTS, RECEIPTS].into_iter().zip(DRILLED) {
            let mut command = vec!["backup", "restore", &target, "-k", name, "--as", drilled];
            command.extend(at.iter().flat_map(|at| ["--at", at]));
            cluster.run(&command).await?;
        }
        let [accounts, receipts] = DRILLED.map(|name| client.keyspace(name));
        let place = format!("the bank as of {}", at.as_deref().unwrap_or("its newest backup"));
        let (_, serials) = check_books(&accounts, &receipts).await.map_err(|it| it.at(&place))?;
        let is_due = |ms: u64| ms > 0 && at_ms.is_some_and(|at_ms| ms <= at_ms);
        let lost = self.done.iter().find(|(serial, ms)| is_due(**ms) && !serials.contains(serial));
        ensure(lost.is_none(), || format!("{place} lacks {lost:?} (transfer, time)"))?;
        for name in DRILLED {
            client.drop_keyspace(name).await?;
            insist("a purge", async || Ok(client.purge_keyspace(name).await?)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transfer(bank: &mut Bank, at_ms: u64) {
        bank.serial += 1;
        bank.done.insert(bank.serial, at_ms);
    }

    #[test]
    fn a_drill_asks_for_no_moment_before_the_cluster_was_restored() {
        let mut bank = Bank::new(1);
        transfer(&mut bank, 100);
        assert_eq!(bank.draw_moment(), Some(100));
        bank.mark_past_unrestorable();
        assert_eq!(bank.draw_moment(), None);
        transfer(&mut bank, 200);
        assert!((0..20).all(|_| bank.draw_moment() == Some(200)));
    }
}
