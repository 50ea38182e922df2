//! [`FrameCache`]: the frames of a log that were read last, verified and decompressed.
//!
//! A frame of the change log mixes the events of all partitions. Without the cache, a consumer that
//! catches up reads every frame once for each partition, and a commit of copies once for each event.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use starling_event::DecodeError;

use super::frame::Frame;

/// Bytes of memory that a frame takes besides its records and their spans.
const FRAME_OVERHEAD: usize = 160;

/// The records of a frame, indexed by number.
#[derive(Debug)]
pub(super) struct IndexedFrame {
    /// Number of the first record.
    first: u64,
    pub(super) bytes: Bytes,
    /// Where each record is in `bytes`.
    spans: Vec<Range<usize>>,
}

impl IndexedFrame {
    /// # Errors
    /// As [`Frame::records`].
    pub(super) fn new(frame: Frame) -> Result<Self, DecodeError> {
        let mut spans = Vec::with_capacity(frame.count.into());
        for record in frame.borrow().records() {
            let (_, record) = record?;
            let start = record.as_ptr().addr() - frame.records.as_ptr().addr();
            spans.push(start..start + record.len());
        }
        Ok(Self { first: frame.number, bytes: frame.records, spans })
    }

    /// The record with this number, if it is in this frame.
    pub(super) fn get(&self, number: u64) -> Option<&[u8]> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        Some(&self.bytes[self.spans.get(index)?.clone()])
    }

    fn size(&self) -> u64 {
        (FRAME_OVERHEAD + self.bytes.len() + size_of_val(&self.spans[..])) as u64
    }
}

/// See the module documentation. The oldest entry is evicted first.
#[derive(Debug)]
pub(crate) struct FrameCache {
    bytes_max: u64,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    /// By first record.
    frames: BTreeMap<u64, Arc<IndexedFrame>>,
    /// The keys of `frames`, oldest entry first.
    order: VecDeque<u64>,
    bytes: u64,
}

impl FrameCache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, entries: Mutex::default() }
    }

    /// Bytes of memory in use.
    pub(crate) fn bytes(&self) -> u64 {
        self.lock().bytes
    }

    /// The frame that holds record `number`.
    pub(super) fn get(&self, number: u64) -> Option<Arc<IndexedFrame>> {
        let entries = self.lock();
        let (_, frame) = entries.frames.range(..=number).next_back()?;
        frame.get(number).map(|_| Arc::clone(frame))
    }

    pub(super) fn insert(&self, frame: IndexedFrame) {
        let mut entries = self.lock();
        if self.bytes_max < frame.size() || entries.frames.contains_key(&frame.first) {
            return;
        }
        entries.bytes += frame.size();
        entries.order.push_back(frame.first);
        entries.frames.insert(frame.first, Arc::new(frame));
        while self.bytes_max < entries.bytes
            && let Some(oldest) = entries.order.pop_front()
            && let Some(evicted) = entries.frames.remove(&oldest)
        {
            entries.bytes -= evicted.size();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
