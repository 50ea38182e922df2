//! [`Retention`]: which records a log may drop, and which it must. No run lasts the default week.

use std::collections::{BTreeMap, BTreeSet};

use starling_client::LogRetention;

use super::model::{OVERHEAD, Record, Space};

/// The time within which an explicit retention takes effect.
pub(super) const GRACE_MS: u64 = 60_000;
/// How far the cluster time may be from this program's clock.
pub(super) const SKEW_MS: u64 = 500;

/// What a keyspace says about its logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retention {
    /// A topic keeps everything; another keyspace as much of its own as a change log holds.
    Default,
    Forever,
    AgeMs(u64),
    /// Of each partition.
    Bytes(usize),
    /// The last record of each key.
    Compacted,
}

impl Retention {
    pub(super) const BRIEF: Self = Self::AgeMs(4_000);
    pub(super) const MONTH: Self = Self::AgeMs(30 * 86_400_000);
    pub(super) const CAPPED: Self = Self::Bytes(128 << 10);

    /// `log_retention` and `log_bytes` of the keyspace.
    pub(super) fn settings(self) -> (LogRetention, Option<u64>) {
        match self {
            Self::Default => (LogRetention::Node, None),
            Self::Forever | Self::Compacted => (LogRetention::Forever, None),
            Self::AgeMs(age_ms) => (LogRetention::AgeMs(age_ms), None),
            Self::Bytes(bytes) => (LogRetention::Node, Some(bytes as u64)),
        }
    }
}

/// Reorders records that are in the order of their writes. A put that retention removed before
/// anybody read its offset goes before the next one of its partition.
fn in_log_order(records: Vec<&mut Record>) -> Vec<&mut Record> {
    let (mut next, mut placed) = (BTreeMap::new(), Vec::new());
    for record in records.into_iter().rev() {
        let offset = next.entry(record.partition).or_insert(u64::MAX);
        *offset = record.place().unwrap_or(u64::MAX).min(*offset);
        placed.push((record.place().unwrap_or(*offset), record));
    }
    placed.reverse();
    placed.sort_by_key(|(offset, _)| *offset);
    placed.into_iter().map(|(_, record)| record).collect()
}

impl Space {
    /// Marks the records that may go by now, and gives those that must go a deadline.
    pub(super) fn apply_retention(&mut self, now_ms: u64, change_log_bytes: usize) {
        let mut repeats = BTreeMap::<u32, BTreeMap<u64, usize>>::new();
        for &(partition, offset) in &self.erased_offsets {
            repeats.entry(partition).or_default().insert(offset, OVERHEAD);
        }
        let mut repeats_by_stamp = BTreeMap::<u128, usize>::new();
        for record in &self.records {
            repeats.entry(record.partition).or_default().extend(record.repeats());
            for (offset, bytes) in record.repeats() {
                *repeats_by_stamp.entry(record.stamp_at(Some(offset))).or_default() += bytes;
            }
        }
        let mut records: Vec<&mut Record> = self.records.iter_mut().collect();
        if !self.definition.is_topic() {
            records.sort_by_key(|it| it.stamp_at(it.offset));
        }
        if matches!(self.retention, Retention::Bytes(_)) {
            records = in_log_order(records);
        }
        let (mut total, mut keys) = (self.erased_offsets.len() * OVERHEAD, BTreeSet::new());
        let mut partitions = BTreeMap::<u32, (usize, usize)>::new();
        for record in records.into_iter().rev() {
            // The most that the log takes with this record, and the least that it takes without.
            let (most, least) = partitions.entry(record.partition).or_default();
            // A repeat counts at its own offset, which may be far from its record's.
            let repeats = repeats.entry(record.partition).or_default();
            let later = repeats.split_off(&record.place().unwrap_or(u64::MAX));
            *most += record.own_bytes(self.kind) + later.values().sum::<usize>();
            let newer = repeats_by_stamp.split_off(&record.stamp_at(record.offset));
            total += record.own_bytes(self.kind) + newer.values().sum::<usize>();
            let (may_go, must_go) = match self.retention {
                Retention::Default => {
                    (!self.definition.is_topic() && change_log_bytes < total, false)
                }
                Retention::Forever => (false, false),
                Retention::AgeMs(age_ms) => {
                    (record.sent_ms + age_ms < now_ms + SKEW_MS, record.acked_ms + age_ms < now_ms)
                }
                // Logs are cut between batches, so a size is not exact.
                Retention::Bytes(bytes) => (bytes < *most, 2 * bytes < *least),
                Retention::Compacted => {
                    (!keys.insert(record.key.clone()) || record.is_erased, false)
                }
            };
            *least += if record.is_erased { 0 } else { record.bytes() };
            record.may_go |= may_go;
            if must_go {
                record.due_ms.get_or_insert(now_ms + GRACE_MS);
            }
        }
    }

    /// Forgets the deadlines, because the retention has changed or was not at work. Records that
    /// were trimmed stay due.
    pub(super) fn restart_grace(&mut self) {
        for record in &mut self.records {
            record.due_ms.take_if(|due_ms| *due_ms > 0);
        }
    }

    /// A node with a full disk has warned that it removed records, which only some keyspaces allow.
    pub(super) fn give_way(&mut self) {
        if self.retention == Retention::Default && !self.definition.is_topic() {
            for record in &mut self.records {
                record.may_give_way = true;
            }
        }
    }

    /// The records of a partition before this offset were deleted.
    pub(super) fn trim(&mut self, partition: u32, offset: u64) {
        for record in &mut self.records {
            if record.partition == partition && record.offset.is_some_and(|it| it < offset) {
                (record.may_go, record.due_ms) = (true, Some(0));
            }
        }
    }
}
