//! [`Writer`]: adds backups to a series.
//!
//! Invariants:
//!
//! - After a failure it goes on without reading the series again.
//! - A backup goes unrecorded only if the last one restores the same.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use rand::TryRng;
use rand::rngs::SysRng;
use starling_wire::KeyspaceState;
use tokio::sync::mpsc::channel;
use xxhash_rust::xxh3::xxh3_64;

use super::journal::{Journal, Tips};
use super::manifest::{Base64, Hex, Keyspace, Manifest};
use super::progress::Progress;
use super::round::Round;
use super::series::Series;
use super::standby::former_of;
use crate::Failure;

/// Blocks that wait while a pack is written.
const PIECES_MAX: usize = 2;
/// Keyspaces that the cluster is asked about at a time.
const CONCURRENT_REQUESTS: usize = 8;

/// See the module documentation.
pub(super) struct Writer<'a> {
    journal: Journal<'a>,
    /// As those of the journal, with later watermarks. `None` after a failure, which may have lost pieces.
    tips: Option<Tips>,
    /// When the first complete backup of the series ended.
    pub(super) first_ms: Option<u64>,
    /// By id, each as in its last backup.
    keyspaces: BTreeMap<u64, Keyspace>,
    /// The last backup of this run, without its steps.
    last: Option<Manifest>,
}

impl<'a> Writer<'a> {
    /// For a series without manifests.
    pub(super) fn new(series: Series<'a>, rate: u64) -> Result<Self, Failure> {
        let run = SysRng.try_next_u64().map_err(|error| Failure::System {
            what: "draw a random number",
            source: std::io::Error::other(error),
        })?;
        let journal = Journal::new(series, run, rate);
        Ok(Self { journal, tips: None, first_ms: None, keyspaces: BTreeMap::new(), last: None })
    }

    /// Continues a series of this cluster.
    pub(super) async fn open(
        series: Series<'a>,
        cluster: &str,
        rate: u64,
    ) -> Result<Self, Failure> {
        let (mut writer, mut manifests) = (Self::new(series, rate)?, series.manifests());
        while let Some(manifest) = manifests.try_next().await? {
            if manifest.cluster != cluster {
                return Err(Failure::Usage(format!(
                    "{} has the backups of cluster {:?}, and this is {cluster:?}: choose another target",
                    series.target.name(),
                    manifest.cluster
                )));
            }
            writer.learn(&manifest);
            let tips = manifest.steps.into_iter().map(|it| ((it.keyspace.0, it.partition), it.tip));
            writer.journal.tips.extend(tips);
        }
        Ok(writer)
    }

    pub(super) fn interruption() -> Failure {
        let text = "interrupted: the backup is not complete. Run the command again to continue";
        Failure::Interrupted(text.to_owned())
    }

    /// The number of the series.
    pub(super) fn number(&self) -> u64 {
        self.journal.series.number
    }

    /// Whether the series has a backup of the keyspace with this id.
    pub(super) fn has(&self, id: u64) -> bool {
        self.keyspaces.contains_key(&id)
    }

    /// Whether the series has no backup from before this time.
    pub(super) fn begins_after(&self, ms: u64) -> bool {
        self.first_ms.is_none_or(|first_ms| ms <= first_ms)
    }

    /// Reads all partitions into the journal. If that ends early, it records how far it has come.
    pub(super) async fn read(
        &mut self,
        round: &mut Round<'_>,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Progress, Failure> {
        let mut tips = self.tips.take().unwrap_or_else(|| self.journal.tips.clone());
        let (unfinished, progress) = (round.unfinished.clone(), Progress::new(round.out, None));
        let (pieces, taken) = channel(PIECES_MAX);
        let read = async {
            Ok::<_, Failure>(tokio::select! {
                read = Box::pin(round.read(&mut tips, pieces)) => read,
                () = interrupted => Err(Self::interruption()),
            })
        };
        let joined = tokio::try_join!(self.journal.take(taken, &unfinished, &progress), read);
        progress.clear();
        if let ((), Err(failure)) = joined? {
            self.journal.record(unfinished).await?;
            return Err(failure);
        }
        self.tips = Some(tips);
        Ok(progress)
    }

    /// Completes the backup of a round that was read; returns whether one is recorded.
    pub(super) async fn complete(
        &mut self,
        round: &Round<'_>,
        idle_max: Duration,
    ) -> Result<bool, Failure> {
        let (unfinished, omitted) = (round.unfinished.clone(), round.omitted.clone());
        if round.keyspaces.is_empty() {
            return self.journal.record(unfinished).await.map(|()| false);
        }
        let contracts = round.client.contract_hashes().await?;
        let keyspaces: Vec<Keyspace> = stream::iter(&round.keyspaces)
            .map(|state| self.describe(round, state, contracts.get(&state.id).copied()))
            .buffered(CONCURRENT_REQUESTS)
            .try_collect()
            .await?;
        if let Some(last) = &self.last
            && let Some(last_ms) = last.until_ms
            && (&last.keyspaces, &last.omitted) == (&keyspaces, &omitted)
            && !is_due(round.until_ms, last_ms, self.journal.newest_ms, idle_max)
        {
            return Ok(false);
        }
        let manifest =
            Manifest { until_ms: Some(round.until_ms), keyspaces, omitted, ..unfinished };
        self.learn(&manifest);
        self.last = None;
        self.journal.record(manifest.clone()).await?;
        self.last = Some(manifest);
        Ok(true)
    }

    fn learn(&mut self, manifest: &Manifest) {
        self.first_ms = self.first_ms.or(manifest.until_ms);
        self.keyspaces.extend(manifest.keyspaces.iter().map(|it| (it.id.0, it.clone())));
    }

    async fn describe(
        &self,
        round: &Round<'_>,
        state: &KeyspaceState,
        contract_hash: Option<u64>,
    ) -> Result<Keyspace, Failure> {
        // Without a hash the keyspace has no contract, or was dropped during the round. A contract never
        // goes away otherwise, so the known one holds in both cases.
        let known = self.keyspaces.get(&state.id).and_then(|known| known.contract.clone());
        let contract = match contract_hash {
            Some(hash) if known.as_ref().is_none_or(|known| xxh3_64(&known.0) != hash) => {
                Some(Base64(round.client.encoded_contract(&state.name).await?))
            }
            _ => known,
        };
        let indexes = round.indexes.iter().filter(|it| it.source.0 == state.id);
        let tips = self.journal.tips.range((state.id, 0)..=(state.id, u32::MAX));
        let keyspace = Keyspace {
            id: Hex(state.id),
            name: state.name.0.clone(),
            partitions: state.partitions,
            settings: Base64(state.settings.0.clone()),
            protected: state.is_protected,
            ttl_ms: state.ttl_ms,
            contract,
            created_ms: state.created_ms,
            since_ms: tips.map(|(_, tip)| tip.since_ms).fold(state.created_ms, u64::max),
            changed_ms: None,
            former: former_of(state).map(Hex),
            indexes: indexes.map(|it| (it.name.clone(), it.field.clone())).collect(),
        };
        let changed_ms = match self.keyspaces.get(&state.id) {
            // To the cluster, the note of a backup is a change too.
            Some(known) if known.has_settings_of(&keyspace) => known.changed_ms,
            _ => round.client.unchanged_since(state).await?,
        };
        Ok(Keyspace { changed_ms, ..keyspace })
    }
}

/// Whether a backup follows the one at `last_ms`, if no event is after `newest_ms`. While there are no
/// events, the pause between two doubles up to `idle_max`: a bucket charges for each.
fn is_due(now_ms: u64, last_ms: u64, newest_ms: u64, idle_max: Duration) -> bool {
    let idle = Duration::from_millis(last_ms.saturating_sub(newest_ms));
    idle.min(idle_max) <= Duration::from_millis(now_ms.saturating_sub(last_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_backups_become_rare_and_an_event_ends_that() {
        let (mut times, idle_max) = (vec![0], Duration::from_millis(60));
        for now_ms in (5..=210).step_by(5) {
            if is_due(now_ms, times[times.len() - 1], 0, idle_max) {
                times.push(now_ms);
            }
        }
        assert_eq!(times, [0, 5, 10, 20, 40, 80, 140, 200]);
        assert!(is_due(205, 200, 201, idle_max));
    }
}
