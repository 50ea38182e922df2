//! The catalog of a target: its complete backups in the order of their times, without their blocks.

use std::collections::BTreeSet;
use std::rc::Rc;

use futures_util::TryStreamExt;
use starling_core::keyspaces::DEFAULT_KEYSPACE;

use super::manifest::{Hex, Identity, Keyspace, Manifest};
use super::series::Series;
use crate::Failure;

/// A complete backup.
#[derive(Debug)]
pub(super) struct Backup {
    /// The numbers of its series and of its last manifest.
    pub(super) series: u64,
    pub(super) manifest: u64,
    pub(super) began_ms: u64,
    pub(super) until_ms: u64,
    /// Shared, because most backups have the same as the one before.
    pub(super) inventory: Rc<Inventory>,
}

/// The keyspaces at a backup.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Inventory {
    pub(super) keyspaces: Vec<Keyspace>,
    pub(super) omitted: Vec<Identity>,
    /// Those that were ever written to.
    pub(super) written: BTreeSet<Hex>,
    /// Those that have lost a log during the series, as `default` does with its cluster.
    pub(super) lost: BTreeSet<Hex>,
}

impl Inventory {
    pub(super) fn identities(&self) -> impl Iterator<Item = Identity> {
        self.keyspaces.iter().map(Keyspace::identity).chain(self.omitted.iter().cloned())
    }

    /// Whether it names all keyspaces of the cluster. Release 0.3 did not record what `-k` omitted.
    pub(super) fn is_exhaustive(&self) -> bool {
        !self.omitted.is_empty() || self.keyspaces.iter().any(|it| it.name == DEFAULT_KEYSPACE)
    }

    /// The keyspaces that programs have written to.
    pub(super) fn with_data(&self) -> impl Iterator<Item = &Keyspace> {
        self.keyspaces.iter().filter(|it| !it.is_system() && self.written.contains(&it.id))
    }
}

/// Adds the backups of a series. If that fails, those before the failure are added.
pub(super) async fn add(catalog: &mut Vec<Backup>, series: Series<'_>) -> Result<(), Failure> {
    let read = append(catalog, series).await;
    catalog.sort_by_key(|backup| (backup.until_ms, backup.series, backup.manifest));
    read
}

async fn append(catalog: &mut Vec<Backup>, series: Series<'_>) -> Result<(), Failure> {
    let (mut logs, mut lost) = (BTreeSet::<(Hex, u32)>::new(), BTreeSet::new());
    let (mut manifests, mut last) = (series.manifests(), Rc::new(Inventory::default()));
    while let Some(manifest) = manifests.try_next().await? {
        let Manifest { series, number, began_ms, until_ms, keyspaces, omitted, steps, .. } =
            manifest;
        for step in steps {
            let log = (step.keyspace, step.partition);
            if step.anew && step.tip.first == 0 && logs.remove(&log) {
                lost.insert(step.keyspace);
            }
            logs.extend((step.tip.next > 0).then_some(log));
        }
        let Some(until_ms) = until_ms else { continue };
        let written = logs.iter().map(|(id, _)| *id).collect();
        let inventory = Inventory { keyspaces, omitted, written, lost: lost.clone() };
        if inventory != *last {
            last = Rc::new(inventory);
        }
        catalog.push(Backup {
            series,
            manifest: number,
            began_ms,
            until_ms,
            inventory: last.clone(),
        });
    }
    Ok(())
}
