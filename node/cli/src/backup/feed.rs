//! [`Feed`]: the complete backups of one series, read as they are added.
//!
//! Invariant: the blocks that it has of a keyspace are those of the keyspace's newest complete backup.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;

use super::catalog::Inventory;
use super::manifest::{Keyspace, Manifest, Step};
use super::point::Contents;
use super::series::Series;
use crate::Failure;

/// See the module documentation.
pub(super) struct Feed<'a> {
    pub(super) series: Series<'a>,
    /// How many manifests have been read.
    read: u64,
    /// The name of the cluster that was backed up.
    pub(super) cluster: String,
    /// By id, each keyspace of which the series has a backup, except the cluster's own.
    pub(super) chains: BTreeMap<u64, Chain>,
    /// By keyspace, the steps that no complete backup covers yet.
    unfinished: BTreeMap<u64, Vec<Step>>,
    /// The time and the keyspaces of the newest backup that names all keyspaces of its cluster.
    inventory: (u64, Inventory),
}

/// The backups of a keyspace whose logs continue each other.
#[derive(Default)]
pub(super) struct Chain {
    /// As in the newest backup.
    pub(super) keyspace: Keyspace,
    /// The times of the backups, in order. A partition that was taken whole begins a new chain.
    pub(super) times: Vec<u64>,
    pub(super) partitions: BTreeMap<u32, Contents>,
    /// False once the blocks that a standby has applied were forgotten.
    pub(super) has_all_blocks: bool,
}

impl Chain {
    /// The time of the newest backup.
    pub(super) fn until_ms(&self) -> u64 {
        self.times.last().copied().unwrap_or(0)
    }
}

impl<'a> Feed<'a> {
    /// Reads a series.
    pub(super) async fn read(series: Series<'a>) -> Result<Self, Failure> {
        let mut feed = Self {
            series,
            read: 0,
            cluster: String::new(),
            chains: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            inventory: Default::default(),
        };
        feed.refresh().await?;
        Ok(feed)
    }

    /// Reads the manifests that were added.
    pub(super) async fn refresh(&mut self) -> Result<(), Failure> {
        self.series.refresh().await?;
        let mut manifests = self.series.read(self.read + 1..=self.series.last);
        while let Some(manifest) = manifests.try_next().await? {
            self.add(manifest)?;
            self.read += 1;
        }
        Ok(())
    }

    /// If the cluster no longer has the keyspace with this id: the time of the newest backup.
    pub(super) fn known_dropped_at_ms(&self, id: u64) -> Option<u64> {
        let (until_ms, inventory) = &self.inventory;
        let is_newer = self.chains.get(&id).is_none_or(|chain| chain.until_ms() < *until_ms);
        let is_gone = is_newer && inventory.identities().all(|it| it.id.0 != id);
        Some(*until_ms).filter(|ms| is_gone && *ms > 0)
    }

    fn add(&mut self, manifest: Manifest) -> Result<(), Failure> {
        let Manifest { number, cluster, until_ms, keyspaces, omitted, steps, .. } = manifest;
        self.cluster = cluster;
        for step in steps {
            self.unfinished.entry(step.keyspace.0).or_default().push(step);
        }
        let Some(until_ms) = until_ms else { return Ok(()) };
        for keyspace in &keyspaces {
            let steps = self.unfinished.remove(&keyspace.id.0).unwrap_or_default();
            if keyspace.is_system() {
                continue;
            }
            let new = || Chain { has_all_blocks: true, ..Chain::default() };
            let chain = self.chains.entry(keyspace.id.0).or_insert_with(new);
            if steps.iter().any(|step| step.anew) {
                chain.times.clear();
            }
            if !steps
                .into_iter()
                .all(|it| chain.partitions.entry(it.partition).or_default().add(it))
            {
                let name = self.series.manifest_name(number);
                let what = "it does not continue the manifests before it";
                return Err(self.series.target.damaged(&name, what));
            }
            chain.times.push(until_ms);
            chain.keyspace.clone_from(keyspace);
        }
        let inventory = Inventory { keyspaces, omitted, ..Inventory::default() };
        if inventory.is_exhaustive() {
            self.inventory = (until_ms, inventory);
        }
        Ok(())
    }
}
