//! The keys and values that queues store in the keyspace [`GROUPS`](crate::keyspaces::GROUPS), and
//! the encoding of receipts.
//!
//! | key | value | written |
//! |---|---|---|
//! | `queue/KEYSPACE/NAME` | the queue's id, settings and filter | by the node that takes an operator's request |
//! | `jobs/KEYSPACE/ID/PARTITION` | the state of a partition | by the node that serves the partition |
//! | `dead/KEYSPACE/ID/PARTITION/OFFSET` | a dead letter | likewise |
//! | `quote/KEYSPACE/ID/PARTITION/OFFSET/TIME:`, and the event | the letter's error, as plain text | likewise |
//!
//! Numbers in keys have 16 hexadecimal digits, and `KEYSPACE` is the keyspace's id. All values
//! except errors consist of a version byte, followed by fields in the encoding of the wire
//! protocol. No value names the keyspace, so a restore only has to rewrite the keys.
//!
//! A *dead letter* is the record of a job that has failed permanently. A *receipt* is the token
//! that a worker gets with a job, and sends back with the result. A *reopening* turns a partition's
//! finished offsets into jobs again, for example when an operator rewinds the queue.
//!
//! Invariant: every write is conditional, except the writes of errors and the deletes of a cleanup.

use bytes::Bytes;
use starling_event::{KeyspaceId, QUOTE_PREFIX, Quote};
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{self, List};
use starling_wire::{DeadJob, JobFilter, JobReceipt, QueueSetting, QueueSettings};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::partition::{Attempt, LeaseId};
use crate::base::fields::Writer;
use crate::peer::QueueName;

/// The version of the value layout, which is the first byte of each value.
const VERSION: u8 = 1;
/// The first byte of the record of a queue that has a filter.
const FILTERED: u8 = 2;
/// The key prefixes of queue settings, partition states and dead letters.
const QUEUE: &str = "queue/";
const JOBS: &str = "jobs/";
const DEAD: &str = "dead/";
const KINDS: [&str; 4] = [QUEUE, JOBS, DEAD, QUOTE_PREFIX];

/// A queue's id, settings and filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QueueRecord {
    /// Chosen at random when the queue is created.
    pub(super) id: u64,
    /// The number of partitions that the keyspace had when the queue was created. Partitions that
    /// are added later are always read from their first event.
    pub(super) first_partitions: u32,
    pub(super) settings: QueueSettings,
    /// Never changes.
    pub(super) filter: JobFilter,
}

impl QueueRecord {
    pub(super) fn encode(&self) -> Bytes {
        let basics = (self.id, self.first_partitions, List(self.settings.to_list()));
        if self.filter.is_empty() {
            return encode(&basics);
        }
        let mut value = vec![FILTERED];
        codec::encode(&(basics, &self.filter), &mut value);
        value.into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        type Basics = (u64, u32, List<QueueSetting>);
        let ((id, first_partitions, settings), filter): (Basics, JobFilter) = match value {
            [FILTERED, rest @ ..] => codec::decode(rest).ok()?,
            _ => (decode(value)?, JobFilter::default()),
        };
        let settings = QueueSettings::default().with(&settings);
        Some(Self { id, first_partitions, settings, filter })
    }
}

pub(super) fn encode<T: Encode>(value: &T) -> Bytes {
    let mut out = vec![VERSION];
    codec::encode(value, &mut out);
    out.into()
}

pub(super) fn decode<T: for<'de> BorrowDecode<'de, ()>>(value: &[u8]) -> Option<T> {
    codec::decode(value.strip_prefix(&[VERSION])?).ok()
}

/// The key prefix of the settings of a keyspace's queues. `None` covers all keyspaces.
pub(super) fn queues_prefix(keyspace: Option<u64>) -> String {
    keyspace.map_or_else(|| QUEUE.to_owned(), |id| format!("{QUEUE}{id:016x}/"))
}

/// The prefixes of all keys that the queues of a keyspace store.
pub(super) fn prefixes_of(keyspace: u64) -> [String; 4] {
    KINDS.map(|kind| format!("{kind}{keyspace:016x}/"))
}

pub(super) fn queue_key(queue: &QueueName) -> Bytes {
    (queues_prefix(Some(queue.keyspace)) + queue.name.as_str()).into()
}

/// Reverses [`queue_key`].
pub(super) fn queue_of(key: &[u8]) -> Option<QueueName> {
    let (keyspace, name) = str::from_utf8(key).ok()?.strip_prefix(QUEUE)?.split_once('/')?;
    Some(QueueName { keyspace: u64::from_str_radix(keyspace, 16).ok()?, name: name.into() })
}

pub(super) fn jobs_prefix(keyspace: u64, id: u64) -> String {
    format!("{JOBS}{keyspace:016x}/{id:016x}/")
}

pub(super) fn jobs_key(keyspace: u64, id: u64, partition: u32) -> Bytes {
    format!("{}{partition:016x}", jobs_prefix(keyspace, id)).into()
}

pub(super) fn dead_prefix(keyspace: u64, id: u64) -> String {
    format!("{DEAD}{keyspace:016x}/{id:016x}/")
}

pub(super) fn dead_key(keyspace: u64, id: u64, (partition, offset): (u32, u64)) -> Bytes {
    format!("{}{partition:016x}/{offset:016x}", dead_prefix(keyspace, id)).into()
}

pub(super) fn errors_prefix(keyspace: u64, id: u64) -> String {
    format!("{QUOTE_PREFIX}{keyspace:016x}/{id:016x}/")
}

/// The key of a dead letter's error message.
///
/// The message often quotes the job's value. The key therefore names the job's event, which makes
/// storage erase the message together with that event.
pub(super) fn error_key(keyspace: u64, id: u64, letter: &DeadJob) -> Bytes {
    let DeadJob { partition, offset, died_ms, .. } = letter;
    let quote = Quote { keyspace: KeyspaceId(keyspace), stamp: letter.stamp.0, key: &letter.key };
    quote.to_key(&format!("{id:016x}/{partition:016x}/{offset:016x}/{died_ms:016x}"))
}

/// Parses the partition and the offset from a [`dead_key`].
pub(super) fn dead_place(key: &[u8]) -> Option<(u32, u64)> {
    let mut numbers = str::from_utf8(key).ok()?.rsplit('/');
    let offset = u64::from_str_radix(numbers.next()?, 16).ok()?;
    Some((u32::from_str_radix(numbers.next()?, 16).ok()?, offset))
}

/// Rewrites a queue's key for a keyspace that had the id `from`, and is restored with the id `to`.
/// Returns `None` if the key belongs to no queue of that keyspace.
pub fn restored_key(key: &[u8], from: u64, to: u64) -> Option<Bytes> {
    KINDS.into_iter().find_map(|kind| {
        let rest = key.strip_prefix(format!("{kind}{from:016x}").as_bytes())?;
        Some([format!("{kind}{to:016x}").as_bytes(), rest].concat().into())
    })
}

/// Whether a key holds a queue's settings. A restore writes those keys last, so that nobody uses a
/// queue before its state is back.
pub fn holds_settings(key: &[u8]) -> bool {
    key.starts_with(QUEUE.as_bytes())
}

/// The lower half of a queue's id, which is the part that receipts carry.
#[expect(clippy::cast_possible_truncation, reason = "half of the random bits are enough")]
fn short(id: u64) -> u32 {
    id as u32
}

/// The value that identifies the queue in a receipt: the [`short`] id, with the partition's count
/// of reopenings mixed into its lowest byte.
pub(super) fn receipt_id(id: u64, reopenings: u8) -> u32 {
    short(id) ^ u32::from(reopenings)
}

/// Extracts the count of reopenings from a receipt's [`receipt_id`]. Returns `None` if the receipt
/// belongs to a queue with another id.
pub(super) fn reopenings_of(id: u64, given: &JobReceipt) -> Option<u8> {
    u8::try_from(given.queue ^ short(id)).ok()
}

/// Builds the receipt for an attempt at a job. `id` is a [`receipt_id`]. The id of the lease is
/// mixed into the upper half of the checksum.
pub(super) fn receipt(queue: &QueueName, id: u32, partition: u32, attempt: Attempt) -> JobReceipt {
    let Attempt { offset, number, lease } = attempt;
    let mut fields = Writer::default();
    fields.u32(partition).u64(offset).u32(number).u32(id).bytes(queue.name.as_bytes());
    let check = short(xxh3_64_with_seed(&fields.0, queue.keyspace));
    JobReceipt::new(partition, offset, number, id, check ^ (u32::from(lease.0) << 16))
}

/// Reverses [`receipt`]. Returns `None` if the checksum shows that no queue of this name and
/// keyspace has issued the receipt.
pub(super) fn attempt_of(queue: &QueueName, given: &JobReceipt) -> Option<Attempt> {
    let plain = Attempt { offset: given.offset, number: given.attempt, lease: LeaseId::UNNAMED };
    let difference = given.check ^ receipt(queue, given.queue, given.partition, plain).check;
    let lease = u16::try_from(difference.rotate_right(16)).ok()?;
    Some(Attempt { lease: LeaseId(lease), ..plain })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(keyspace: u64, name: &str) -> QueueName {
        QueueName { keyspace, name: name.into() }
    }

    #[test]
    fn records_are_read_as_they_were_written() {
        let settings = QueueSettings::default().with(&[QueueSetting::Attempts(9)]);
        for filter in [JobFilter::new(), JobFilter::new().prefix("a").became("state", "1")] {
            let record = QueueRecord { id: u64::MAX, first_partitions: 3, settings, filter };
            let value = record.encode();
            assert_eq!(QueueRecord::decode(&value), Some(record));
            assert!((0..value.len()).all(|size| QueueRecord::decode(&value[..size]).is_none()));
        }
        assert_eq!(queue_of(&queue_key(&queue(7, "a.b"))), Some(queue(7, "a.b")));
        assert_eq!(dead_place(&dead_key(7, 8, (9, 300))), Some((9, 300)));
    }

    #[test]
    fn a_restore_moves_the_keys_of_one_keyspace() {
        let keys = |id| [queue_key(&queue(id, "a")), jobs_key(id, 7, 1), dead_key(id, 7, (1, 2))];
        assert_eq!(keys(7).map(|key| restored_key(&key, 7, 8)), keys(8).map(Some));
        assert_eq!(keys(6).map(|key| restored_key(&key, 7, 8)), [None, None, None]);
        assert_eq!(restored_key(b"topic/0000000000000007", 7, 8), None);
    }

    #[test]
    fn a_receipt_fits_only_its_queue() {
        let attempt = Attempt { offset: 3, number: 4, lease: LeaseId(500) };
        let mut given = receipt(&queue(7, "a"), 1, 2, attempt);
        assert_eq!(attempt_of(&queue(7, "a"), &given), Some(attempt));
        assert_eq!(attempt_of(&queue(7, "b"), &given), None);
        assert_eq!(attempt_of(&queue(8, "a"), &given), None);
        given.offset += 1;
        assert_eq!(attempt_of(&queue(7, "a"), &given), None);
    }
}
