//! [`Point`]: the backup that a restore reads, and the blocks of its partitions.
//!
//! A time is restored from the first complete backup that reaches it: that one has the settings and the
//! keyspaces of that time, and needs no later object.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;
use starling_node::io::time::utc;

use super::manifest::{Block, Keyspace, Manifest, Step};
use super::series::Series;
use crate::Failure;
use crate::output::Out;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Point<'a> {
    pub(super) series: Series<'a>,
    /// Events up to this time are restored, in milliseconds since the Unix epoch.
    pub(super) at_ms: u64,
    /// Those that existed then.
    pub(super) keyspaces: Vec<Keyspace>,
    /// By keyspace and partition; none for one that never had an event.
    pub(super) partitions: Partitions,
}

pub(super) type Partitions = BTreeMap<(u64, u32), Contents>;

/// What a series has of a partition.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The offset at which its log is restored.
    pub(super) first: u64,
    /// The versions from before the log.
    pub(super) older: Vec<Block>,
    /// In offset order, without a hole.
    pub(super) log: Vec<Block>,
}

impl Contents {
    /// Adds a step; returns whether it continues the log.
    pub(super) fn add(&mut self, step: Step) -> bool {
        if step.anew {
            *self = Self::default();
        }
        self.first = step.tip.first;
        for block in step.blocks {
            match (block.first, self.log.last()) {
                (None, _) => self.older.push(block),
                (first, Some(last)) if first != last.end() => return false,
                (Some(first), None) if self.first < first => return false,
                (Some(_), _) => self.log.push(block),
            }
        }
        self.first <= step.tip.next
            && self.log.last().map_or(Some(self.first), Block::end) == Some(step.tip.next)
    }

    /// The bytes of all its events.
    pub(super) fn size(&self) -> u64 {
        self.older.iter().chain(&self.log).map(|block| u64::from(block.size)).sum()
    }
}

/// Adds the steps of a manifest to the partitions.
pub(super) fn apply(
    series: Series<'_>,
    manifest: &mut Manifest,
    partitions: &mut Partitions,
) -> Result<(), Failure> {
    for step in std::mem::take(&mut manifest.steps) {
        if !partitions.entry((step.keyspace.0, step.partition)).or_default().add(step) {
            let name = series.manifest_name(manifest.number);
            return Err(series
                .target
                .damaged(&name, "it does not continue the manifests before it"));
        }
    }
    Ok(())
}

impl<'a> Point<'a> {
    /// Finds the backup that has the keyspaces `names` at a time, or the newest that has them.
    pub(super) async fn find(
        out: Out,
        all: &[Series<'a>],
        names: &[String],
        at_ms: Option<u64>,
    ) -> Result<Option<Self>, Failure> {
        let has_all = |manifest: &Manifest| {
            let is_then = |it: &Keyspace| at_ms.is_none_or(|at_ms| it.created_ms <= at_ms);
            names
                .iter()
                .all(|name| manifest.keyspaces.iter().any(|it| it.name == *name && is_then(it)))
        };
        let Some(at_ms) = at_ms else {
            for &series in all.iter().rev() {
                if let Some(until_ms) = series.newest(has_all).await?.and_then(|it| it.until_ms) {
                    return Self::within(out, series, until_ms, names.is_empty(), has_all).await;
                }
            }
            return Ok(None);
        };
        for &series in all {
            // Damage at its end does not matter to an earlier time.
            let newest = series.newest(|_| true).await;
            if !newest.is_ok_and(|newest| newest.and_then(|it| it.until_ms) < Some(at_ms))
                && let Some(point) =
                    Self::within(out, series, at_ms, names.is_empty(), has_all).await?
            {
                return Ok(Some(point));
            }
        }
        Ok(None)
    }

    async fn within(
        out: Out,
        series: Series<'a>,
        at_ms: u64,
        is_whole: bool,
        is_wanted: impl Fn(&Manifest) -> bool,
    ) -> Result<Option<Self>, Failure> {
        let (mut manifests, mut partitions) = (series.manifests(), Partitions::new());
        let mut before = Manifest::default();
        while let Some(mut manifest) = manifests.try_next().await? {
            apply(series, &mut manifest, &mut partitions)?;
            if Some(at_ms) <= manifest.until_ms && is_wanted(&manifest) {
                let mut keyspaces = manifest.keyspaces;
                keyspaces.retain(|keyspace| keyspace.created_ms <= at_ms);
                let is_gone =
                    |it: &&Keyspace| is_whole && keyspaces.iter().all(|kept| kept.id != it.id);
                for Keyspace { name, .. } in before.keyspaces.iter().filter(is_gone) {
                    let until = utc(before.until_ms.unwrap_or_default());
                    out.complain(&format!(
                        "keyspace {name} is left out: its backups end at {until}. Restore it with -k {name} --at {until}"
                    ));
                }
                return Ok(Some(Self { series, at_ms, keyspaces, partitions }));
            }
            if manifest.until_ms.is_some() {
                before = manifest;
            }
        }
        Ok(None)
    }

    /// The partitions of a keyspace that have events.
    pub(super) fn contents(&self, keyspace: &Keyspace) -> impl Iterator<Item = &Contents> {
        self.partitions.range((keyspace.id.0, 0)..=(keyspace.id.0, u32::MAX)).map(|(_, it)| it)
    }
}
