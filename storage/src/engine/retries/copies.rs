//! [`Copies`]: remembers the requests of copied events, in bounded memory.
//!
//! A start finds them again in the file `copies`, and in up to [`COPIES_MAX`] of the newest changes
//! that came after it was written. See FORMAT.md, "Copies".

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{DiskId, Stamp};
use starling_event::{DecodeError, Reader};

use crate::changes::ChangeLog;
use crate::{Change, Disk, Error, ErrorKind, Provenance, RequestId, small_file};

pub(crate) const PATH: &str = "copies";
const MAGIC: [u8; 8] = *b"STARCOP\0";

/// Copied events remembered.
const COPIES_MAX: usize = 8192;
/// Changes read at a time at a start, newest first, and about how many bytes of them in all.
const RECALL_STEP: u64 = 64;
const RECALL_BYTES_MAX: usize = 64 << 20;

/// The contents of the file, if it exists.
///
/// # Errors
/// As [`small_file::read`].
pub(crate) fn read_file(disk: &dyn Disk) -> Result<Option<Bytes>, Error> {
    small_file::read(disk, PATH, MAGIC)
}

/// The requests of the newest events that arrived as copies. They are evicted by stamp, not by
/// arrival. The entries that matter are recent ones, where the copy of a retry has arrived before the
/// first attempt, and a disk that catches up must not push those out with old events.
#[derive(Clone, Debug, Default)]
pub(super) struct Copies {
    stamps: BTreeSet<(Stamp, RequestId)>,
    known: BTreeMap<RequestId, Stamp>,
}

impl Copies {
    /// Rebuilds the set from the file and the end of the change log. Retries are included, because their
    /// first attempts may still arrive. It stops silently at damage, which other readers report.
    ///
    /// # Errors
    /// A failed read.
    pub(super) fn recall(disk: &dyn Disk, id: DiskId, changes: &ChangeLog) -> Result<Self, Error> {
        let reader = changes.reader();
        let (first, end) = (reader.kept().whole_from(), reader.range().1);
        let file = match read_file(disk) {
            Err(error @ Error::Io { .. }) => return Err(error),
            // Without a usable file, more of the change log is read.
            file => file.ok().flatten(),
        };
        let saved = file.and_then(|bytes| Self::decode(&bytes).ok());
        let saved = saved.filter(|(saved_by, saved_to, _)| *saved_by == id && *saved_to <= end);
        let (saved_to, mut copies) = saved.map_or_default(|(_, to, copies)| (to, copies));
        let first = first.max(saved_to).max(end.saturating_sub(COPIES_MAX as u64));
        let (mut start, mut bytes) = (end, 0);
        while first < start && bytes < RECALL_BYTES_MAX {
            let stop = start;
            start = stop.saturating_sub(RECALL_STEP).max(first);
            let mut next = start;
            while next < stop {
                let limit = usize::try_from(stop - next).expect("at most a step");
                let read = match reader.read(next, limit, RECALL_BYTES_MAX) {
                    Err(error) if error.kind() == ErrorKind::Damaged => return Ok(copies),
                    read => read?,
                };
                let Some(last) = read.last() else { return Ok(copies) };
                next = last.sequence + 1;
                for Change { event, provenance, .. } in read {
                    bytes += event.data_size();
                    if event.repeated || provenance != Provenance::Write {
                        copies.add(event.request, event.stamp);
                    }
                }
            }
        }
        Ok(copies)
    }

    /// Saves the set, so that the next start need not read the changes before `end`, which must be
    /// durable. The file is only a hint, so a failure is ignored.
    pub(super) fn save(&self, disk: &dyn Disk, id: DiskId, end: u64) {
        let mut bytes = [id.0, end].map(u64::to_le_bytes).concat();
        for (stamp, request) in &self.stamps {
            bytes.extend(stamp.to_bytes());
            bytes.extend([request.client, request.sequence].map(u64::to_le_bytes).as_flattened());
        }
        _ = small_file::overwrite(disk, PATH, MAGIC, &bytes);
    }

    /// The disk that saved them, the first change that they do not cover, and the copies.
    fn decode(bytes: &[u8]) -> Result<(DiskId, u64, Self), DecodeError> {
        let mut from = Reader(bytes);
        let (id, end, mut copies) = (DiskId(from.u64()?), from.u64()?, Self::default());
        while !from.0.is_empty() {
            let stamp = from.stamp()?;
            copies.add(RequestId { client: from.u64()?, sequence: from.u64()? }, stamp);
        }
        Ok((id, end, copies))
    }

    pub(super) fn add(&mut self, request: RequestId, stamp: Stamp) {
        let is_full = COPIES_MAX <= self.stamps.len();
        let is_old = self.stamps.first().is_some_and(|oldest| stamp < oldest.0);
        if !request.is_named() || is_full && is_old {
            return;
        }
        let before = self.known.get(&request).copied();
        if before.is_some_and(|before| stamp <= before) {
            return;
        }
        if let Some(before) = before {
            self.stamps.remove(&(before, request));
        } else if is_full && let Some((_, oldest)) = self.stamps.pop_first() {
            self.known.remove(&oldest);
        }
        self.known.insert(request, stamp);
        self.stamps.insert((stamp, request));
    }

    /// The newest of these and of `others`.
    pub(super) fn joined(&self, others: &Self) -> Self {
        let mut all = self.clone();
        others.stamps.iter().for_each(|(stamp, request)| all.add(*request, *stamp));
        all
    }

    pub(super) fn contains(&self, request: RequestId) -> bool {
        self.known.contains_key(&request)
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};

    use super::*;

    #[test]
    fn the_newest_copies_are_remembered_in_bounded_memory() {
        let mut copies = Copies::default();
        let request = |sequence| RequestId { client: 1, sequence };
        let stamp = |ms| Stamp::new(HybridTime::new(ms, 0), NodeId(1));
        let most = COPIES_MAX as u64;
        for ms in (1..=2 * most).rev() {
            copies.add(request(ms), stamp(ms));
        }
        assert!(copies.contains(request(most + 1)) && !copies.contains(request(most)));
        copies.add(request(most + 1), stamp(3 * most));
        copies.add(request(0), stamp(4 * most));
        assert!(copies.contains(request(most + 1)) && !copies.contains(request(most + 2)));
        assert_eq!((copies.known.len(), copies.stamps.len()), (COPIES_MAX, COPIES_MAX));
    }
}
