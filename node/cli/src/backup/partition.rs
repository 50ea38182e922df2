//! Backs up one partition: its log from where the last backup ended, and if that is gone, all of it anew.
//!
//! If a log no longer begins at offset 0, the versions from before it come from a replica's tables.
//! Those are read while they change, which does no harm: every change is in the log, which is read
//! before and after them. The same is done for the versions that compaction has removed from the log,
//! unless the keyspace is a topic, whose history is only as long as its log.
//!
//! Invariants:
//!
//! - When it returns, the log is read beyond the time that was asked for, and beyond the time at which
//!   the older versions were read.
//! - A restored log has no put whose delete may be gone: see [`Tip::pass`].

use starling_client::backup::{LogPart, PartitionReader};
use starling_client::{Client, ClientError, HybridTime, NodeId, Stamp};
use starling_core::keyspaces::KeyspaceSpec;
use starling_event::{Action, Marks};
use starling_wire::{Blob, KeyspaceState, LogEvent, WireStamp};
use tokio::sync::mpsc::Sender;

use super::batches;
use super::block::Builder;
use super::journal::Piece;
use super::manifest::{Base64, Older, Tip};
use crate::Failure;

/// How often the older versions are read before it is clear that the log does not last that long.
const TRIES_MAX: u32 = 3;

/// What to do if retention has dropped events that the series lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AtGap {
    TakeWhole,
    Fail,
}

/// The backup of a partition, while it is taken.
pub(super) struct Partition<'a> {
    keyspace: &'a KeyspaceState,
    /// Outside topics, the only batches of a log are the holes of its compaction.
    is_topic: bool,
    number: u32,
    reader: PartitionReader,
    tip: Tip,
    /// The tip of the last piece.
    sent: Tip,
    anew: bool,
    /// What earlier backups have of it is not continued.
    is_broken: bool,
    block: Builder,
    pieces: &'a Sender<Piece>,
}

impl<'a> Partition<'a> {
    pub(super) fn new(
        client: &Client,
        (keyspace, number): (&'a KeyspaceState, u32),
        tip: Tip,
        pieces: &'a Sender<Piece>,
    ) -> Self {
        let reader = PartitionReader::new(client, keyspace, number, (tip.next, tip.watermark_ms));
        let (sent, block) = (tip.clone(), Builder::default());
        let is_topic =
            KeyspaceSpec::decode(&keyspace.settings).is_none_or(|it| it.0.kind.is_topic());
        Self {
            keyspace,
            is_topic,
            number,
            reader,
            tip,
            sent,
            anew: false,
            is_broken: false,
            block,
            pieces,
        }
    }

    /// Reads beyond `until_ms`. Returns whether the log no longer continued the last backup.
    pub(super) async fn take(&mut self, until_ms: u64, at_gap: AtGap) -> Result<bool, Failure> {
        let had_any = self.tip != Tip::default();
        for _ in 0..=TRIES_MAX {
            while self.tip.watermark_ms <= until_ms.max(self.tip.since_ms) {
                self.read_log(until_ms, at_gap).await?;
            }
            self.send().await?;
            if self.tip.older.is_none() {
                return Ok(had_any && self.is_broken);
            }
            self.read_older().await?;
        }
        Err(Failure::Incomplete(format!(
            "the log of keyspace {:?} expires faster than partition {} can be read: raise --rate, or keep the log longer (starling keyspace alter --log-age)",
            self.keyspace.name.0, self.number
        )))
    }

    /// The tip of what the journal has been given.
    pub(super) fn recorded(self) -> Tip {
        self.sent
    }

    async fn read_log(&mut self, until_ms: u64, at_gap: AtGap) -> Result<(), Failure> {
        match self.reader.log().await? {
            LogPart::Gap(1..) if at_gap == AtGap::Fail => {
                let text = "its log no longer continues the last backup";
                return Err(Failure::Incomplete(text.to_owned()));
            }
            LogPart::Gap(first) => {
                // Nobody knows until when a log that is lost had its events.
                let since_ms = if first == 0 && self.tip.next > 0 { until_ms } else { 0 };
                let older = (first > 0).then(Older::default);
                self.tip = Tip { first, next: first, older, since_ms, ..Tip::default() };
                (self.anew, self.is_broken, self.block) = (true, true, Builder::default());
            }
            LogPart::Batch(batch) => {
                for event in batch.events.0 {
                    // Records were deleted up to the middle of a batch, or a hole has grown.
                    let event = batches::rest(event, self.tip.next).map_err(|error| {
                        let (name, number) = (&self.keyspace.name.0, self.number);
                        Failure::Incomplete(format!(
                            "partition {number} of keyspace {name:?}: {error}"
                        ))
                    })?;
                    if !self.is_topic && batches::is_batch(&event.version) {
                        self.tip.older = Some(Older { after: None, is_compacted: true });
                    }
                    self.tip.pass(&event);
                    self.block.push(&event.key, &event.version, event.marks.0, Some(event.offset));
                }
                self.tip.watermark_ms = self.tip.watermark_ms.max(batch.up_to.0.time.physical_ms());
            }
        }
        if self.block.is_full() { self.send().await } else { Ok(()) }
    }

    async fn read_older(&mut self) -> Result<(), Failure> {
        let is_compacted = self.tip.older.as_ref().is_some_and(|older| older.is_compacted);
        let before = self.tip.oldest_ms.filter(|_| !is_compacted).map_or(Stamp::MAX, |ms| {
            Stamp::new(HybridTime::new((ms + 1).min(HybridTime::PHYSICAL_MS_MAX), 0), NodeId(0))
        });
        while let Some(older) = &self.tip.older {
            let page = self.reader.older((self.tip.first, before), older.place()).await?;
            for row in &page.rows {
                self.block.push(&row.key, &row.version, Marks::NONE, None);
            }
            let after = |(key, stamp): (Blob, WireStamp)| {
                (Base64(key.0), Base64(stamp.0.to_bytes().to_vec().into()))
            };
            self.tip.older =
                page.after.map(|place| Older { after: Some(after(place)), is_compacted });
            self.tip.since_ms = self.tip.since_ms.max(self.tip.watermark_ms).max(page.time_ms);
            if self.block.is_full() {
                self.send().await?;
            }
        }
        self.send().await
    }

    /// Passes on what was read, unless only the watermark has moved.
    async fn send(&mut self) -> Result<(), Failure> {
        self.sent.watermark_ms = self.tip.watermark_ms;
        if self.sent == self.tip && !self.anew {
            return Ok(());
        }
        self.sent = self.tip.clone();
        let piece = Piece {
            keyspace: self.keyspace.id,
            partition: self.number,
            anew: std::mem::take(&mut self.anew),
            block: self.block.take(),
            tip: self.tip.clone(),
        };
        // The journal has failed, and says why.
        self.pieces.send(piece).await.map_err(|_| ClientError::Closed.into())
    }
}

impl Older {
    fn place(&self) -> Option<(Blob, WireStamp)> {
        let (key, stamp) = self.after.as_ref()?;
        Some((Blob(key.0.clone()), Stamp::from_bytes(stamp.0[..].try_into().ok()?)?.into()))
    }
}

impl Tip {
    /// Moves past the next event of the log.
    ///
    /// A late put may be hidden by a delete from before the log, which the tables have dropped along
    /// with it. In a restored log it would bring its key back, so that log begins after it.
    fn pass(&mut self, event: &LogEvent) {
        let ms = event.version.stamp.0.time.physical_ms();
        self.next = event.offset + batches::span(&event.version);
        let is_open =
            self.first > 0 && (self.older.is_some() || self.watermark_ms <= self.since_ms);
        if !event.marks.0.has(Marks::LATE) {
            self.oldest_ms.get_or_insert(ms);
            self.watermark_ms = self.watermark_ms.max(ms);
        } else if is_open
            && !batches::is_batch(&event.version)
            && is_stale_put(event.version.action, event.marks.0)
            && self.oldest_ms.is_none_or(|oldest_ms| ms <= oldest_ms)
        {
            (self.first, self.oldest_ms) = (self.next, None);
        }
    }
}

/// Whether an event is a put that a newer event of its key has come before.
pub(super) fn is_stale_put(action: Action, marks: Marks) -> bool {
    action == Action::Put && marks.has(Marks::LATE.with(Marks::HIDDEN))
}

#[cfg(test)]
mod tests {
    use starling_wire::{RequestId, Version, WireAttributes};

    use super::*;

    /// The offset at which a restored log begins, after events with these times and marks.
    fn first(mut tip: Tip, events: &[(u64, Marks)]) -> u64 {
        for &(ms, marks) in events {
            let version = Version {
                stamp: Stamp::new(HybridTime::new(ms, 0), NodeId(1)).into(),
                request: RequestId::default(),
                action: Action::Put,
                attributes: WireAttributes::default(),
                payload: Blob::default(),
            };
            tip.pass(&LogEvent {
                offset: tip.next,
                key: Blob::default(),
                version,
                marks: marks.into(),
            });
        }
        tip.first
    }

    #[test]
    fn a_log_begins_after_a_put_whose_delete_may_be_gone() {
        let (stale, on_time) = (Marks::LATE.with(Marks::HIDDEN), Marks::NONE);
        let open = Tip { first: 10, next: 10, older: Some(Older::default()), ..Tip::default() };
        assert_eq!(first(open.clone(), &[(50, on_time), (40, stale), (60, on_time)]), 12);
        assert_eq!(first(open.clone(), &[(50, on_time), (60, on_time), (55, stale)]), 10);
        assert_eq!(first(open.clone(), &[(50, on_time), (40, Marks::LATE)]), 10);
        // The older versions were read before the put came, so they have the delete.
        let read = Tip { older: None, since_ms: 45, ..open };
        assert_eq!(first(read, &[(50, on_time), (40, stale)]), 10);
        // A whole log has every delete.
        assert_eq!(first(Tip::default(), &[(40, stale)]), 0);
    }
}
