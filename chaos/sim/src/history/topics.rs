//! What the clients of a topic have sent and received.

use std::ops::{Bound, Range};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::batch::{SEQUENCES, unpack};
use starling_storage::{Event, Marks, RequestId};
use starling_wire::Condition;

use super::Seen;

/// One topic. Its partitions have their own numbers here, not those of the ring.
#[derive(Clone, Debug, Default)]
pub struct TopicHistory {
    /// Whether all its writes are here. Otherwise only the replicas can be judged.
    pub is_recorded: bool,
    /// Whether its logs are compacted.
    pub is_compacted: bool,
    /// Batches and native writes, in the order in which they began.
    pub writes: Vec<TopicWrite>,
    /// Answered gets, scans and ranges, all at QUORUM.
    pub reads: Vec<KeyRead>,
    /// What consumers have received.
    pub stretches: Vec<Stretch>,
    /// The gaps that consumers were told of. They have no entries.
    pub gaps: Vec<Stretch>,
    /// Consumers that have read a log to its end.
    pub endings: Vec<Ending>,
    /// Requests to delete records.
    pub deletions: Vec<Deletion>,
}

/// A producer's batch, or a native write of one record.
#[derive(Clone, Debug)]
pub struct TopicWrite {
    /// The partition that a batch was sent to. For a native write, the one that its key hashes to.
    pub partition: u32,
    /// The request id of its first record.
    pub request: RequestId,
    /// Who writes it.
    pub kind: WriteKind,
    /// Its records.
    pub records: Vec<SentRecord>,
    /// Every time that it was sent.
    pub attempts: Vec<Attempt>,
}

/// Kinds of [`TopicWrite`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// A batch of a producer that numbers its records.
    Numbered,
    /// Any other batch. If its producer repeats it, that is another write.
    Unnumbered,
    /// A put or a delete at QUORUM, and what must hold for it.
    Native(Option<Condition>),
}

/// A record as its producer sent it.
#[derive(Clone, Debug)]
pub struct SentRecord {
    /// It may be empty, or missing.
    pub key: Option<Bytes>,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
}

/// One attempt of a write.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// The node that it was sent to.
    pub node: NodeId,
    /// When it was sent.
    pub from_us: u64,
    /// When it was answered, if ever.
    pub to_us: Option<u64>,
    /// What the answer said.
    pub outcome: Outcome,
}

/// How an [`Attempt`] has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There is no answer, or it leaves the outcome open.
    Unknown,
    /// Nothing was written.
    Refused,
    /// Nothing was written, because earlier records of the producer are missing.
    OutOfOrder,
    /// Nothing was written, because a condition did not hold; the key's newest stamp.
    Conflict(Option<Stamp>),
    /// It was acknowledged.
    Placed {
        /// The stamp of its first event.
        stamp: Stamp,
        /// The offset of that, if the answer has one.
        offset: Option<u64>,
    },
}

impl Attempt {
    /// An attempt without an answer yet.
    pub fn new(node: NodeId, from_us: u64) -> Self {
        Self { node, from_us, to_us: None, outcome: Outcome::Unknown }
    }

    /// Whether it may have written something.
    pub fn may_have_happened(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown | Outcome::Placed { .. })
    }

    /// If it was acknowledged: when, and with which stamp.
    pub fn ack(&self) -> Option<(u64, Stamp)> {
        let Outcome::Placed { stamp, .. } = self.outcome else { return None };
        Some((self.to_us?, stamp))
    }
}

impl TopicWrite {
    /// The request id of the record at this place.
    pub fn request_at(&self, place: u64) -> RequestId {
        RequestId { sequence: (self.request.sequence + place) % SEQUENCES, ..self.request }
    }

    /// When it was first sent.
    pub fn from_us(&self) -> u64 {
        self.attempts.first().map_or(u64::MAX, |attempt| attempt.from_us)
    }

    /// When it was first acknowledged, and with which stamp.
    pub fn ack(&self) -> Option<(u64, Stamp)> {
        self.attempts.iter().filter_map(Attempt::ack).min()
    }

    /// Whether it is a producer's batch.
    pub fn is_batch(&self) -> bool {
        !matches!(self.kind, WriteKind::Native(_))
    }
}

/// What a get or a page says about some keys.
#[derive(Clone, Debug)]
pub struct KeyRead {
    /// The node that was asked.
    pub node: NodeId,
    /// From the request to the answer.
    pub during_us: Range<u64>,
    /// The keys that it covers: those without a row have no value.
    pub keys: (Bound<Bytes>, Bound<Bytes>),
    /// Keys and their newest versions.
    pub rows: Vec<(Bytes, Seen)>,
}

/// Consecutive offsets of a log, with all records that a node shows there.
#[derive(Clone, Debug)]
pub struct Stretch {
    /// The node.
    pub node: NodeId,
    /// From the request to the moment at which the node showed them.
    pub during_us: Range<u64>,
    /// The partition.
    pub partition: u32,
    /// The offsets.
    pub offsets: Range<u64>,
    /// The records, hidden ones included.
    pub entries: Vec<LogEntry>,
}

/// A record in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its offset.
    pub offset: u64,
    /// Its marks.
    pub marks: Marks,
    /// Its key, or what stands for that in the key index.
    pub key: Bytes,
    /// The rest of it.
    pub seen: Seen,
}

impl LogEntry {
    /// The records of an event that is stored from this offset on.
    pub fn of_stored(offset: u64, marks: Marks, event: &Event) -> Vec<Self> {
        let records = if event.is_batch() { unpack(event) } else { vec![(0, event.clone())] };
        let entry = |(place, record): (u32, Event)| {
            let Event { key, stamp, request, action, payload, .. } = record;
            let seen = Seen { stamp, request, action, payload };
            Self { offset: offset + u64::from(place), marks, key, seen }
        };
        records.into_iter().map(entry).collect()
    }
}

/// A consumer has read a log to its end, or has had all the time for that.
#[derive(Clone, Copy, Debug)]
pub struct Ending {
    /// The node that it read from.
    pub node: NodeId,
    /// When it subscribed.
    pub from_us: u64,
    /// The partition.
    pub partition: u32,
    /// The offset that it has reached.
    pub next: u64,
}

/// A request to let a log begin at an offset.
#[derive(Clone, Copy, Debug)]
pub struct Deletion {
    /// The partition.
    pub partition: u32,
    /// The offset.
    pub before: u64,
    /// When it was sent.
    pub from_us: u64,
    /// When it was acknowledged, if ever.
    pub acked_us: Option<u64>,
}

impl TopicHistory {
    /// The offset below which records of a partition may have been deleted by then.
    pub fn deleted(&self, partition: u32, until_us: u64) -> u64 {
        let asked = self.deletions.iter().filter(|it| it.from_us <= until_us);
        asked.filter(|it| it.partition == partition).map(|it| it.before).max().unwrap_or(0)
    }
}
