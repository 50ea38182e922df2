//! [`Series`]: a full backup and all that was added to it, as numbered manifests and the packs that they name.
//!
//! Invariants:
//!
//! - A series needs nothing of another one.
//! - A manifest is written after its packs, and builds on all manifests before it.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use starling_event::Marks;
use starling_wire::Row;

use super::block;
use super::manifest::{self, Block, Manifest, Unreadable};
use super::target::Target;
use crate::Failure;

/// Manifests that are read at a time.
const READS: usize = 16;

/// See the module documentation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Series<'a> {
    pub(super) target: &'a Target,
    pub(super) number: u64,
    /// The number of its last manifest; 0 if it has none.
    pub(super) last: u64,
}

impl<'a> Series<'a> {
    /// All series of a target, oldest first.
    pub(super) async fn all(target: &'a Target) -> Result<Vec<Self>, Failure> {
        let mut all = Vec::new();
        for folder in target.folders().await? {
            let number =
                folder.strip_prefix("series-").and_then(|number| number.parse::<u32>().ok());
            let series = number.map(|number| Self { target, number: number.into(), last: 0 });
            if let Some(mut series) = series.filter(|series| series.folder() == folder) {
                series.last = series.manifest_numbers().await?.into_iter().max().unwrap_or(0);
                // A stray file keeps the folder of a series that was deleted.
                if series.last > 0 || !series.packs().await?.is_empty() {
                    all.push(series);
                }
            }
        }
        all.sort_by_key(|series| series.number);
        Ok(all)
    }

    /// As [`Self::all`], if there is any.
    pub(super) async fn some(target: &'a Target) -> Result<Vec<Self>, Failure> {
        let all = Self::all(target).await?;
        if all.is_empty() {
            Err(Failure::Missing(format!("backup in {}", target.name())))
        } else {
            Ok(all)
        }
    }

    fn folder(self) -> String {
        format!("series-{:06}", self.number)
    }

    pub(super) fn manifest_name(self, number: u64) -> String {
        format!("{}/manifests/{number:010}.json", self.folder())
    }

    fn pack_name(self, pack: &str) -> String {
        format!("{}/packs/{pack}", self.folder())
    }

    /// Finds the manifests that were written since the series was listed. A listing would take ever
    /// longer as the series grows.
    pub(super) async fn refresh(&mut self) -> Result<(), Failure> {
        while self.target.has(&self.manifest_name(self.last + 1)).await? {
            self.last += 1;
        }
        Ok(())
    }

    /// The numbers of the series that a target may have after this one.
    pub(super) async fn later_numbers(self) -> Result<Vec<u64>, Failure> {
        let folders = self.target.folders().await?;
        let numbers = folders.iter().filter_map(|it| it.strip_prefix("series-")?.parse().ok());
        Ok(numbers.filter(|number| self.number < *number).collect())
    }

    /// The numbers of the manifests that are there, in order.
    pub(super) async fn manifest_numbers(self) -> Result<Vec<u64>, Failure> {
        let number = |name: &String| {
            let number =
                name.rsplit_once('/')?.1.strip_suffix(".json")?.parse::<u32>().ok()?.into();
            (self.manifest_name(number) == *name).then_some(number)
        };
        let names = self.target.objects(&format!("{}/manifests", self.folder())).await?;
        let mut numbers: Vec<u64> = names.iter().filter_map(number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// The packs that are there, with those whose write was interrupted.
    async fn packs(self) -> Result<Vec<String>, Failure> {
        let is_pack = |object: &String| {
            let name = object.rsplit('/').next().and_then(|it| it.split('.').next());
            name.and_then(|it| it.split_once('-')).is_some_and(|(run, number)| {
                run.len() == 16
                    && u64::from_str_radix(run, 16).is_ok()
                    && number.parse::<u64>().is_ok()
            })
        };
        let objects = self.target.objects(&format!("{}/packs", self.folder())).await?;
        Ok(objects.into_iter().filter(is_pack).collect())
    }

    /// Reads these manifests, in order.
    pub(super) fn read(
        self,
        numbers: impl Iterator<Item = u64>,
    ) -> impl Stream<Item = Result<Manifest, Failure>> + Unpin {
        stream::iter(numbers).map(move |number| self.manifest(number)).buffered(READS)
    }

    /// Reads all manifests, in order.
    pub(super) fn manifests(self) -> impl Stream<Item = Result<Manifest, Failure>> + Unpin {
        self.read(1..=self.last)
    }

    /// The time of its newest complete backup.
    pub(super) async fn end_ms(self) -> Result<Option<u64>, Failure> {
        let mut manifests = self.read((1..=self.last).rev());
        while let Some(manifest) = manifests.try_next().await? {
            if manifest.until_ms.is_some() {
                return Ok(manifest.until_ms);
            }
        }
        Ok(None)
    }

    async fn manifest(self, number: u64) -> Result<Manifest, Failure> {
        let (target, name) = (self.target, self.manifest_name(number));
        match Manifest::decode(&target.get(&name, manifest::SIZE_MAX).await?) {
            Ok(manifest) if (manifest.series, manifest.number) == (self.number, number) => {
                Ok(manifest)
            }
            Ok(_) => Err(target.damaged(&name, "it was written under another name")),
            Err(Unreadable::Damaged(what)) => Err(target.damaged(&name, what)),
            Err(Unreadable::Newer(format)) => Err(Failure::Usage(format!(
                "{}/{name} has format {format}, which this release does not know: use a later one",
                target.name()
            ))),
        }
    }

    /// Reads the events of a block.
    pub(super) async fn events(self, block: &Block) -> Result<Vec<(Row, Marks)>, Failure> {
        let name = self.pack_name(&block.pack);
        let end = block.position.checked_add(block.length.into());
        let Some(end) = end.filter(|_| block.length as usize <= block::SIZE_MAX) else {
            return Err(self.target.damaged(&name, "a block is too large"));
        };
        let stored = self.target.get_range(&name, block.position..end).await?;
        block::decode(block, &stored).map_err(|what| self.target.damaged(&name, what))
    }

    pub(super) async fn write_pack(self, pack: &str, bytes: Bytes) -> Result<(), Failure> {
        self.target.put(&self.pack_name(pack), bytes).await
    }

    /// Writes the next manifest, whose numbers it sets.
    pub(super) async fn write_manifest(&mut self, mut manifest: Manifest) -> Result<(), Failure> {
        (manifest.series, manifest.number) = (self.number, self.last + 1);
        self.target.put(&self.manifest_name(manifest.number), manifest.encode()).await?;
        self.last += 1;
        Ok(())
    }

    /// Deletes the series. What an interruption leaves of it never names a pack that is gone.
    pub(super) async fn delete(self) -> Result<(), Failure> {
        let (folder, numbers) = (self.folder(), self.manifest_numbers().await?);
        let manifests = numbers.into_iter().rev().map(|number| self.manifest_name(number));
        self.target.delete(&folder, manifests.collect()).await?;
        self.target.delete(&folder, self.packs().await?).await
    }
}
