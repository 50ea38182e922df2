//! [`Point`]: a keyspace at the time to which it is restored, and the blocks of its partitions.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;

use super::choice::Pick;
use super::manifest::{Block, Keyspace, Manifest, Step};
use super::series::Series;
use super::settings;
use crate::Failure;
use crate::output::Out;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Point<'a> {
    pub(super) series: Series<'a>,
    /// Events up to this time are restored, in milliseconds since the Unix epoch.
    pub(super) at_ms: u64,
    /// With the settings of that time.
    pub(super) keyspace: Keyspace,
    /// Transactions may have had statuses at that time which the backup does not have.
    pub(super) lacks_statuses: bool,
    /// None for one that never had an event.
    pub(super) partitions: BTreeMap<u32, Contents>,
}

/// By keyspace and partition.
pub(super) type Partitions = BTreeMap<(u64, u32), Contents>;

/// What a series has of a partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    /// The offset at which its log is restored.
    pub(super) first: u64,
    /// The time of its first event from there on that is not late.
    oldest_ms: Option<u64>,
    /// The versions from before the log.
    pub(super) older: Vec<Block>,
    /// In offset order, without a hole.
    pub(super) log: Vec<Block>,
    /// The offset up to which a standby has it. Blocks before that may have been forgotten.
    applied: u64,
}

impl Contents {
    /// Adds a step; returns whether it continues the log.
    pub(super) fn add(&mut self, step: Step) -> bool {
        if step.anew {
            *self = Self::default();
        }
        (self.first, self.oldest_ms) = (step.tip.first, step.tip.oldest_ms);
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

    /// The offset after its last event.
    pub(super) fn end(&self) -> u64 {
        self.log.last().and_then(Block::end).unwrap_or(self.first)
    }

    /// Whether it has all that a log lacks which ends at the offset `reached`.
    pub(super) fn continues(&self, reached: u64) -> bool {
        self.applied <= reached && (reached == 0 || self.first <= reached)
    }

    /// Whether a standby has all of it.
    pub(super) fn is_applied(&self) -> bool {
        self.end() <= self.applied && self.older.is_empty()
    }

    /// Forgets what a standby has now, except for the last block, which the next one must continue.
    pub(super) fn forget_up_to(&mut self, offset: u64) {
        let applied = self.log.partition_point(|block| block.end() <= Some(offset));
        self.log.drain(..applied.min(self.log.len().saturating_sub(1)));
        (self.applied, self.older) = (offset, Vec::new());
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
    /// Reads those of the picks that are in this series.
    pub(super) async fn read(
        out: Out,
        series: Series<'a>,
        picks: &[Pick],
    ) -> Result<Vec<Self>, Failure> {
        let mut picks: Vec<&Pick> = picks.iter().filter(|it| it.series == series.number).collect();
        picks.sort_by_key(|pick| pick.manifest);
        let (mut partitions, mut points, mut next) = (Partitions::new(), Vec::new(), 1);
        for pick in picks {
            let mut manifests = series.read(next..=pick.manifest);
            while let Some(mut manifest) = manifests.try_next().await? {
                apply(series, &mut manifest, &mut partitions)?;
            }
            next = pick.manifest + 1;
            let (id, at_ms) = (pick.keyspace.id.0, pick.at_ms);
            let own = partitions.range((id, 0)..=(id, u32::MAX));
            let own: BTreeMap<u32, Contents> = own.map(|(key, it)| (key.1, it.clone())).collect();
            let last_used = own.iter().rfind(|(_, it)| it.oldest_ms <= Some(at_ms));
            let (keyspace, doubt) =
                settings::then(pick, last_used.map_or(0, |(number, _)| *number));
            if let Some(doubt) = doubt {
                out.complain(&doubt);
            }
            points.push(Self {
                series,
                at_ms,
                keyspace,
                lacks_statuses: pick.lacks_statuses,
                partitions: own,
            });
        }
        Ok(points)
    }
}
