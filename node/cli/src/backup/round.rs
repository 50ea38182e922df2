//! [`Round`]: one backup, while its partitions are read.
//!
//! Invariants:
//!
//! - Every keyspace that clients can use is either read up to the round's time, or omitted.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use starling_client::backup::{Places, quiet_watermarks};
use starling_client::{Client, ClientError, ErrorCode};
use starling_core::keyspaces::{GROUPS, IndexSpec};
use starling_wire::{KeyspaceStage, KeyspaceState};
use tokio::sync::mpsc::Sender;

use super::journal::{Piece, Tips};
use super::manifest::{Hex, Identity, Manifest};
use super::partition::{AtGap, Partition};
use crate::Failure;
use crate::output::{Out, count};

/// Partitions that are read at a time.
const PARTITIONS: usize = 8;
/// Keyspaces that are asked for news at a time.
const KEYSPACES: usize = 16;

/// See the module documentation.
pub(super) struct Round<'a> {
    pub(super) client: &'a Client,
    pub(super) out: Out,
    at_gap: AtGap,
    /// The manifest that records its progress.
    pub(super) unfinished: Manifest,
    pub(super) keyspaces: Vec<KeyspaceState>,
    /// A restore builds them anew, so their entries are left out.
    pub(super) indexes: Vec<IndexSpec>,
    /// The other keyspaces of the cluster.
    pub(super) omitted: Vec<Identity>,
    /// The names of those that could not be read, and why.
    pub(super) failed: Vec<(String, Failure)>,
    /// The time up to which all partitions have to be read.
    pub(super) until_ms: u64,
}

impl<'a> Round<'a> {
    /// Finds the keyspaces with these names, or all. In the first round they must exist.
    pub(super) async fn begin(
        client: &'a Client,
        out: Out,
        names: &[String],
        is_first: bool,
    ) -> Result<Self, Failure> {
        let (mut keyspaces, until_ms) = client.keyspace_states().await?;
        let is_named = |name: &String| names.is_empty() || name == GROUPS || names.contains(name);
        keyspaces.retain(KeyspaceState::is_in_use);
        let indexes = keyspaces.iter().filter_map(|it| IndexSpec::of(&it.name)).collect();
        keyspaces.retain(|it| IndexSpec::of(&it.name).is_none());
        let mut omitted: Vec<Identity> =
            keyspaces.extract_if(.., |it| !is_named(&it.name)).map(|it| identity(&it)).collect();
        if let Some(name) = names.iter().find(|name| keyspaces.iter().all(|it| it.name.0 != **name))
        {
            if is_first {
                return Err(Failure::NoKeyspace(name.clone()));
            }
            out.complain(&format!("keyspace {name} is left out: it was dropped"));
        }
        // The watermarks of an import do not hold.
        for keyspace in keyspaces.extract_if(.., |it| it.stage == KeyspaceStage::Importing) {
            omitted.push(identity(&keyspace));
            out.complain(&format!(
                "keyspace {} is left out until its import has ended",
                keyspace.name.0
            ));
        }
        let cluster = client.last_topology().cluster.0;
        let unfinished = Manifest { cluster, began_ms: until_ms, ..Manifest::default() };
        let (at_gap, failed) = (AtGap::TakeWhole, Vec::new());
        Ok(Self { client, out, at_gap, unfinished, keyspaces, indexes, omitted, failed, until_ms })
    }

    /// Omits all keyspaces but the one with this id.
    pub(super) fn keep_only(&mut self, id: u64) {
        let others = self.keyspaces.extract_if(.., |it| it.id != id);
        self.omitted.extend(others.map(|it| identity(&it)));
    }

    /// The round that continues the logs of these keyspaces up to the same time in an earlier series.
    pub(super) fn bridge(&self, ids: &[u64]) -> Self {
        let (keyspaces, others): (Vec<_>, Vec<_>) =
            self.keyspaces.iter().cloned().partition(|it| ids.contains(&it.id));
        let omitted = self.omitted.iter().cloned().chain(others.iter().map(identity)).collect();
        let (unfinished, failed) = (self.unfinished.clone(), Vec::new());
        Self {
            at_gap: AtGap::Fail,
            unfinished,
            keyspaces,
            indexes: self.indexes.clone(),
            omitted,
            failed,
            ..*self
        }
    }

    /// Moves the watermarks of the partitions that have nothing new, so that they need no reader.
    async fn pass_quiet_partitions(&self, tips: &mut Tips) {
        let mut asked = Vec::new();
        // For one partition, asking costs as much as reading.
        for keyspace in self.keyspaces.iter().filter(|keyspace| keyspace.partitions > 1) {
            let place = |partition| {
                let tip = tips.get(&(keyspace.id, partition));
                (partition, tip.map_or((0, 0), |tip| (tip.next, tip.watermark_ms)))
            };
            asked.push((keyspace, (0..keyspace.partitions).map(place).collect::<Places>()));
        }
        let ask = |(keyspace, places)| async move {
            (keyspace, quiet_watermarks(self.client, keyspace, places).await)
        };
        let mut answers = stream::iter(asked).map(ask).buffer_unordered(KEYSPACES);
        while let Some((keyspace, quiet)) = answers.next().await {
            for (partition, watermark_ms) in quiet.watermarks {
                let tip = tips.entry((keyspace.id, partition)).or_default();
                // A tip whose older versions are not read yet moves only with its reader.
                if tip.older.is_none() {
                    tip.watermark_ms = tip.watermark_ms.max(watermark_ms);
                }
            }
            // Each further keyspace might take as long to fail. The readers know how to go on.
            if quiet.has_failed {
                return;
            }
        }
    }

    /// Reads until all partitions can be restored to the same time.
    pub(super) async fn read(
        &mut self,
        tips: &mut Tips,
        pieces: Sender<Piece>,
    ) -> Result<(), Failure> {
        self.pass_quiet_partitions(tips).await;
        loop {
            let partitions =
                self.keyspaces.iter().flat_map(|it| (0..it.partitions).map(move |at| (it, at)));
            let tip_of = |(keyspace, at): (&KeyspaceState, u32)| tips.get(&(keyspace.id, at));
            let since_ms = partitions.clone().filter_map(tip_of).map(|tip| tip.since_ms);
            let until_ms = since_ms.fold(self.until_ms, u64::max);
            let behind: Vec<_> = partitions
                .map(|partition| (partition, tip_of(partition).cloned().unwrap_or_default()))
                .filter(|(_, tip)| tip.watermark_ms <= until_ms || tip.older.is_some())
                .collect();
            self.until_ms = until_ms;
            if behind.is_empty() {
                return Ok(());
            }
            let (at_gap, failed) = (self.at_gap, RefCell::new(BTreeMap::<u64, Failure>::new()));
            // Each further partition of a keyspace that has failed would take as long to fail.
            let behind =
                behind.into_iter().filter(|((it, _), _)| !failed.borrow().contains_key(&it.id));
            let client = self.client;
            let take = |(partition, tip)| {
                let mut reader = Partition::new(client, partition, tip, &pieces);
                async move {
                    let taken = reader.take(until_ms, at_gap).await;
                    if taken.is_err() {
                        // If the whole cluster is away, the other keyspaces are not worth the wait.
                        client.keyspace_states().await?;
                    }
                    Ok::<_, Failure>((partition, taken, reader.recorded()))
                }
            };
            let mut taken = stream::iter(behind).map(take).buffer_unordered(PARTITIONS);
            let mut broken = BTreeMap::<&str, u64>::new();
            while let Some(((keyspace, at), taken, tip)) = taken.try_next().await? {
                tips.insert((keyspace.id, at), tip);
                match taken {
                    Ok(is_broken) => {
                        *broken.entry(&keyspace.name).or_default() += u64::from(is_broken);
                    }
                    Err(failure) if concerns_one_keyspace(&failure) => {
                        failed.borrow_mut().entry(keyspace.id).or_insert(failure);
                    }
                    Err(failure) => return Err(failure),
                }
            }
            drop(taken);
            for (name, partitions) in broken.into_iter().filter(|(_, partitions)| *partitions > 0) {
                let text = format!(
                    "keyspace {name}: the log no longer continues the last backup in {}, now taken whole. Times in between may not be restorable: back up more often, or keep the log longer",
                    count(partitions, "partition")
                );
                self.out.notice(&json!({ "keyspace": name, "taken_whole": partitions }), &text)?;
            }
            self.leave_out(failed.take());
        }
    }

    fn leave_out(&mut self, mut failed: BTreeMap<u64, Failure>) {
        for keyspace in std::mem::take(&mut self.keyspaces) {
            match failed.remove(&keyspace.id) {
                None => self.keyspaces.push(keyspace),
                Some(Failure::Client(error)) if is_dropped(&error) => {
                    let name = keyspace.name.0;
                    self.out.complain(&format!("keyspace {name} is left out: it was dropped"));
                }
                Some(failure) => {
                    self.omitted.push(identity(&keyspace));
                    self.failed.push((keyspace.name.0, failure));
                }
            }
        }
    }
}

fn is_dropped(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(error) if error.code == ErrorCode::KeyspaceDropped)
}

/// Whether other keyspaces may be read in spite of a failure.
fn concerns_one_keyspace(failure: &Failure) -> bool {
    match failure {
        Failure::Client(ClientError::NothingHappened { .. } | ClientError::NoNode(_))
        | Failure::Incomplete(_) => true,
        Failure::Client(error) => is_dropped(error),
        _ => false,
    }
}

fn identity(state: &KeyspaceState) -> Identity {
    Identity { id: Hex(state.id), name: state.name.0.clone(), created_ms: state.created_ms }
}
