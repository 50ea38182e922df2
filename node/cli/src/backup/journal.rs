//! [`Journal`]: puts the blocks of all partitions into packs, and records them in manifests.
//!
//! Invariants:
//!
//! - A manifest names only packs that are written, and a tip only together with all its blocks. So
//!   any manifest is a place to continue from.
//! - One pack is in memory. Readers wait while it is written, and for the rate.
//! - An object whose write has failed may be there, so it is written again with the same bytes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_node::io::time::Clock;
use tokio::sync::mpsc::Receiver;

use super::manifest::{Block, Hex, Manifest, Step, Tip};
use super::progress::Progress;
use super::series::Series;
use crate::Failure;

/// A pack ends once it has this many bytes.
const PACK_BYTES: usize = 8 << 20;
/// Progress is recorded after this many packs.
const PACKS_PER_MANIFEST: u64 = 8;
/// The rate may be exceeded to make up for this much lost time, in microseconds.
const BURST_US: u64 = 250_000;
/// Pause while it is ahead of the rate.
const PAUSE: Duration = Duration::from_millis(10);

/// By keyspace and partition.
pub(super) type Tips = BTreeMap<(u64, u32), Tip>;

/// An object that is ready to be written.
#[derive(Debug)]
enum Sealed {
    Pack(Bytes),
    Manifest(Box<Manifest>),
}

/// The next piece of a partition.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) keyspace: u64,
    pub(super) partition: u32,
    /// Its earlier pieces no longer count.
    pub(super) anew: bool,
    pub(super) block: Option<(Block, Vec<u8>)>,
    pub(super) tip: Tip,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Journal<'a> {
    pub(super) series: Series<'a>,
    /// Of all that the series has, or that was taken for it.
    pub(super) tips: Tips,
    /// No event that was taken is stamped after this.
    pub(super) newest_ms: u64,
    sealed: Option<Sealed>,
    /// Random: packs of an interrupted run, or of a second one, have other names.
    run: u64,
    packs: u64,
    pack: Vec<u8>,
    /// What no manifest has yet.
    steps: BTreeMap<(u64, u32), Step>,
    /// Bytes of events a second.
    rate: u64,
    clock: Clock,
    /// When the events so far are due, in microseconds.
    due_us: u64,
}

impl<'a> Journal<'a> {
    pub(super) fn new(series: Series<'a>, run: u64, rate: u64) -> Self {
        let (pack, steps, clock) = (Vec::new(), BTreeMap::new(), Clock::start());
        Self {
            series,
            tips: Tips::new(),
            newest_ms: 0,
            sealed: None,
            run,
            packs: 0,
            pack,
            steps,
            rate,
            clock,
            due_us: 0,
        }
    }

    /// Takes pieces until there are no more. `unfinished` is the manifest that records progress.
    pub(super) async fn take(
        &mut self,
        mut pieces: Receiver<Piece>,
        unfinished: &Manifest,
        progress: &Progress,
    ) -> Result<(), Failure> {
        self.flush().await?;
        while let Some(piece) = pieces.recv().await {
            let (events, size) =
                piece.block.as_ref().map_or((0, 0), |(it, _)| (it.events, it.size));
            self.add(piece);
            progress.add(events.into(), size.into());
            if PACK_BYTES <= self.pack.len() {
                self.write_pack().await?;
                if self.packs.is_multiple_of(PACKS_PER_MANIFEST) {
                    self.record(unfinished.clone()).await?;
                }
            }
            let now_us = self.clock.mono().0;
            self.due_us = self.due_us.max(now_us.saturating_sub(BURST_US));
            self.due_us += u64::from(size) * 1_000_000 / self.rate;
            // The rate holds readers back. Once they have ended or were interrupted, nothing waits for it.
            while self.clock.mono().0 < self.due_us && !pieces.is_closed() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    /// Writes a manifest with all that was taken since the last one.
    pub(super) async fn record(&mut self, manifest: Manifest) -> Result<(), Failure> {
        if self.steps.is_empty() && manifest.until_ms.is_none() {
            return Ok(());
        }
        self.write_pack().await?;
        let steps = std::mem::take(&mut self.steps).into_values().collect();
        self.sealed = Some(Sealed::Manifest(Box::new(Manifest { steps, ..manifest })));
        self.flush().await
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        match &self.sealed {
            Some(Sealed::Pack(bytes)) => {
                self.series.write_pack(&self.pack_name(), bytes.clone()).await?;
                self.packs += 1;
            }
            Some(Sealed::Manifest(manifest)) => {
                self.series.write_manifest(Manifest::clone(manifest)).await?;
            }
            None => {}
        }
        self.sealed = None;
        Ok(())
    }

    fn add(&mut self, Piece { keyspace, partition, anew, block, tip }: Piece) {
        let pack = self.pack_name();
        let new = || Step { keyspace: Hex(keyspace), partition, ..Step::default() };
        let step = self.steps.entry((keyspace, partition)).or_insert_with(new);
        if anew {
            (step.anew, step.blocks) = (true, Vec::new());
        }
        if let Some((block, stored)) = block {
            step.blocks.push(Block { pack, position: self.pack.len() as u64, ..block });
            self.pack.extend_from_slice(&stored);
        }
        self.newest_ms = self.newest_ms.max(tip.watermark_ms);
        self.tips.insert((keyspace, partition), tip.clone());
        step.tip = tip;
    }

    fn pack_name(&self) -> String {
        format!("{:016x}-{:08}", self.run, self.packs)
    }

    async fn write_pack(&mut self) -> Result<(), Failure> {
        assert!(self.sealed.is_none(), "`take` has written it");
        if !self.pack.is_empty() {
            self.sealed = Some(Sealed::Pack(std::mem::take(&mut self.pack).into()));
        }
        self.flush().await
    }
}
