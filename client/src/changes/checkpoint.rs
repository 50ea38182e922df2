//! [`Checkpoint`]: a cursor that can also detect that a log was lost and replaced by a new one.
//!
//! Events that are not late are in stamp order, and a log that restarts after a loss has only later
//! stamps from that point on. So the time of the newest event before the cursor is enough to detect
//! the loss, and to find where the new events begin.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::cursor::{LogCursor, ParseLogCursorError, TIMES_FROM};

/// A position in the logs of a keyspace, like a [`LogCursor`], that also detects lost logs. If a
/// log was lost in the meantime, a consumer that [resumes](super::Changes::resume) from a
/// checkpoint gets a [gap](super::ChangesEvent::Gap), followed by all new events.
///
/// A checkpoint and a cursor can each parse the other's text form. The text of a checkpoint has an
/// extra entry for each partition whose time is known. That entry has the partition number plus
/// 2^30, and instead of an offset the difference from the previous entry's time, in milliseconds
/// and zigzag-encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub(super) cursor: LogCursor,
    /// See [`Newest`](starling_client_core::Newest).
    pub(super) newest_ms: BTreeMap<u32, u64>,
}

impl Checkpoint {
    /// The offsets of the checkpoint.
    pub fn cursor(&self) -> &LogCursor {
        &self.cursor
    }

    /// The same position in a keyspace that has grown from `parents` to `count` partitions. The log of
    /// each new partition has the offsets of its parent.
    pub(super) fn widened(self, parents: u32, count: u32) -> Self {
        if count <= parents {
            return self;
        }
        let widen = |by_parent: &BTreeMap<u32, u64>| {
            (0..count)
                .filter_map(|child| Some((child, *by_parent.get(&(child % parents))?)))
                .collect()
        };
        // A snapshot goes through the partitions in turn, so its place means nothing now.
        let snapshot = self.cursor.snapshot.as_ref().map(|_| super::SnapshotPlace::default());
        let cursor = LogCursor { offsets: widen(&self.cursor.offsets), snapshot, ..self.cursor };
        Self { cursor, newest_ms: widen(&self.newest_ms) }
    }

    /// The partitions that have been read beyond this time, in milliseconds.
    pub(super) fn beyond(&self, ms: u64) -> impl Iterator<Item = u32> {
        self.newest_ms
            .iter()
            .filter(move |(_, newest)| ms < **newest)
            .map(|(partition, _)| *partition)
    }

    /// The note that a group stores with its offset in a partition: the text of a checkpoint for
    /// that partition alone. Empty if the checkpoint would add nothing to the offset.
    pub(crate) fn note(&self, partition: u32) -> String {
        let known = self.cursor.offsets.get(&partition).zip(self.newest_ms.get(&partition));
        let Some((&offset, &ms)) = known else { return String::new() };
        let offsets = [(partition, offset)].into();
        let cursor = LogCursor { keyspace: self.cursor.keyspace, offsets, snapshot: None };
        Self { cursor, newest_ms: [(partition, ms)].into() }.to_string()
    }

    /// Takes the partition's time from a [note](Self::note), but only if the note was made for this
    /// checkpoint's offset. Kafka clients and tools commit notes of their own, or pass on the note
    /// of an earlier offset.
    pub(crate) fn add_note(&mut self, partition: u32, note: &str) {
        if let Ok(Self { cursor, newest_ms }) = note.parse()
            && cursor.keyspace == self.cursor.keyspace
            && cursor.offsets.get(&partition) == self.cursor.offsets.get(&partition)
        {
            self.newest_ms.extend(newest_ms.get(&partition).map(|&ms| (partition, ms)));
        }
    }
}

impl From<LogCursor> for Checkpoint {
    fn from(cursor: LogCursor) -> Self {
        Self { cursor, newest_ms: BTreeMap::new() }
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut all = self.cursor.clone();
        let mut before = 0;
        for (partition, &ms) in &self.newest_ms {
            let step = ms.wrapping_sub(std::mem::replace(&mut before, ms)).cast_signed();
            all.offsets.insert(TIMES_FROM + partition, (step << 1 ^ step >> 63).cast_unsigned());
        }
        all.fmt(f)
    }
}

impl FromStr for Checkpoint {
    type Err = ParseLogCursorError;

    fn from_str(text: &str) -> Result<Self, ParseLogCursorError> {
        let (cursor, mut newest_ms) = LogCursor::parse(text)?;
        let mut before = 0_u64;
        for step in newest_ms.values_mut() {
            before = before.wrapping_add(*step >> 1 ^ (*step & 1).wrapping_neg());
            *step = before;
        }
        Ok(Self { cursor, newest_ms })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_note_counts_only_for_its_own_offset() {
        let at = |offset| LogCursor { keyspace: 7, offsets: [(3, offset)].into(), snapshot: None };
        let committed = Checkpoint { cursor: at(10), newest_ms: [(3, 99)].into() };
        let resumed = |offset, note: &str| {
            let mut checkpoint = Checkpoint::from(at(offset));
            checkpoint.add_note(3, note);
            checkpoint
        };
        assert_eq!(resumed(10, &committed.note(3)), committed);
        assert_eq!(resumed(11, &committed.note(3)), at(11).into());
        assert_eq!(resumed(10, "of another client"), at(10).into());
    }

    proptest! {
        #[test]
        fn a_checkpoint_and_a_cursor_read_each_others_text(
            places in prop::collection::btree_map(0..1024_u32, any::<(u64, Option<u64>)>(), 0..20),
        ) {
            let offsets = places.iter().map(|(it, (offset, _))| (*it, *offset)).collect();
            let cursor = LogCursor { keyspace: 7, offsets, snapshot: None };
            let newest_ms = places.iter().filter_map(|(it, (_, ms))| Some((*it, (*ms)?))).collect();
            let checkpoint = Checkpoint { cursor: cursor.clone(), newest_ms };
            prop_assert_eq!(checkpoint.to_string().parse(), Ok(cursor.clone()));
            prop_assert_eq!(checkpoint.to_string().parse(), Ok(checkpoint));
            prop_assert_eq!(cursor.to_string().parse(), Ok(Checkpoint::from(cursor)));
        }
    }
}
