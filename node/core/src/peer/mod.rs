//! The messages between nodes on the peer stream, besides gossip. All are one-way; `op` pairs an
//! answer with its request.
//!
//! Invariants:
//!
//! - Any message may be lost, repeated or delayed: applying an event twice is a no-op, and
//!   deadlines cover loss.
//! - A released message never changes. A new one is a variant at the end, and is sent only once the
//!   cluster's format has it (`topology/format.rs`).
//! - Events travel in the engine's encoding (`storage/FORMAT.md`), as opaque bytes here. The
//!   receiver decodes and checks them: the partition must be that of the key.

mod events;
mod hello;
mod locks;
pub mod logs;
pub(crate) mod ordered;
mod queues;
mod range;
mod read;
mod ring;
mod seals;
mod transactions;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, WireStamp};

use crate::topology::format::NodeFormats;
pub use events::{WireExpected, decode_event, encode_event, encode_events};
pub use hello::{Hello, HelloError};
pub use locks::{LockNotice, WireLock};
use logs::{LogQuery, LogReply};
pub use ordered::OrderedKind;
pub use queues::{EventName, QueueAnswer, QueueName, ServerRequest};
pub use range::{GetAcross, KeyRange, RangeAcross, RangeQuery};
pub use read::{ReadAnswer, ReadQuery};
pub use ring::{Duty, DutyProgress, MemberReport, RingMessage};
pub use seals::{SealDuty, SealPoll};
pub use transactions::{TransactionAnswer, WireEffect, WirePhase, WireStep};

/// Longest digest in an answer, in bytes.
const DIGEST_SIZE: usize = 36;
/// Longest [`MemberDisk`], in bytes.
const MEMBER_DISK_SIZE: usize = 37;

/// A member's vote on a ballot about the keyspaces: see [`PeerMessage::Voted`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// It takes part in no ballot before this one.
    pub promised: Stamp,
    /// The last ballot whose value it accepted.
    pub accepted: Stamp,
    /// That value, if it is newer than the requester knows.
    pub value: Option<Bytes>,
}

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum PeerMessage {
    /// Apply these events.
    Write {
        /// Pairs the answer with this message.
        op: u64,
        /// The sender's ring epoch.
        epoch: u64,
        /// Digest of the members' disks that the sender knows, if the outcome counts for the level
        /// of a write or read.
        disks: Option<u64>,
        /// Whether to refuse superseded events (a direct write), or apply them anyway (a copy).
        direct: bool,
        /// A direct write that was restamped or repeated: the replica may have an earlier event of
        /// its request.
        again: bool,
        /// How the events arrived: the number of `starling_storage::Provenance`.
        provenance: u8,
        /// Answer only when they are on disk.
        sync: bool,
        /// Encoded events.
        events: List<Blob>,
    },
    /// The answer to `Write`.
    Written {
        /// Of the `Write`.
        op: u64,
        /// One per event.
        outcomes: List<WriteOutcome>,
    },
    /// Read from the receiver's own replica.
    Read {
        /// Pairs the answer with this message.
        op: u64,
        /// The sender's ring epoch.
        epoch: u64,
        /// Digest of the members' disks that the sender knows, if the answer counts.
        disks: Option<u64>,
        /// The query.
        query: ReadQuery,
    },
    /// The answer to `Read`.
    ReadDone {
        /// Of the `Read`.
        op: u64,
        /// The answer.
        answer: ReadAnswer,
    },
    /// Vote on the keyspaces: see `agreement/proposal.rs`.
    Propose {
        /// Pairs the answer with this message.
        op: u64,
        /// The ballot.
        ballot: WireStamp,
        /// The sender knows the decided values up to this ballot.
        known: WireStamp,
        /// Digest of the members' disks that the sender knows: votes of other disks do not count.
        disks: u64,
        /// All keyspaces as proposed; `None`: take part in the ballot.
        value: Option<Blob>,
    },
    /// The answer to `Propose`; the vote is on the receiver's disk.
    Voted {
        /// Of the `Propose`.
        op: u64,
        /// The greatest ballot that the member takes part in.
        promised: WireStamp,
        /// The last ballot whose value it accepted.
        accepted: WireStamp,
        /// That value, if it is newer than `known`.
        value: Option<Blob>,
    },
    /// The decided keyspaces, sent without waiting for gossip.
    Keyspaces {
        /// Pairs the answer with this message.
        op: u64,
        /// The ballot that decided them.
        stamp: WireStamp,
        /// As in `Propose`.
        disks: u64,
        /// All keyspaces.
        value: Blob,
    },
    /// The answer to `Keyspaces`: they are on the receiver's disk.
    KeyspacesKept {
        /// Of the `Keyspaces`.
        op: u64,
    },
    /// The disks that the sender knows. A node that knows later ones replies with them.
    Disks {
        /// Some members' disks.
        disks: List<MemberDisk>,
        /// Whether the sender knows no others.
        all: bool,
        /// Whether to answer with `DisksKept`.
        answer: bool,
    },
    /// The sender has stored these disks, and from now on refuses requests that name others.
    DisksKept {
        /// Whether the sender's own disk is admitted: then it has not forgotten what an earlier one
        /// knew.
        admitted: bool,
        /// The greatest hybrid time that it has seen, packed.
        time: u64,
        /// The ballot of the latest keyspaces that it knows.
        keyspaces: WireStamp,
        /// All members' disks.
        disks: List<MemberDisk>,
    },
    /// Requests about logs of partitions, for the receiver's replica.
    Logs {
        /// Pairs the answer with this message.
        op: u64,
        /// The sender's ring epoch.
        epoch: u64,
        /// Digest of the members' disks that the sender knows: votes of other disks do not count.
        disks: u64,
        /// Somebody waits for changes at the sender. From data format 6 on, `Awaited` counts instead.
        awaited: bool,
        /// Encoded events that the receiver lacks, to apply first.
        copies: List<Blob>,
        /// The requests.
        requests: List<LogQuery>,
    },
    /// The answer to `Logs`.
    LogsDone {
        /// Of the `Logs`.
        op: u64,
        /// A consumer at the sender waits for one of the logs in the requests. Before data format 6: something
        /// at the sender waits for the cuts of any keyspace.
        awaited: bool,
        /// One per request; none if the message was refused.
        answers: List<LogReply>,
    },
    /// Make the next cut of a log with this conditional write, if it may happen.
    Judge {
        /// Pairs the answer with this message.
        op: u64,
        /// The sender's ring epoch.
        epoch: u64,
        /// The encoded event, to be stamped.
        event: Blob,
        /// The stamp that the key's newest event must have; `None`: the key must have no value.
        expected: Option<WireStamp>,
        /// The greatest hybrid time that the client has observed, packed.
        seen: u64,
        /// The greatest hybrid time that the event may be stamped with, packed: later, another node
        /// may be asked.
        until: u64,
        /// How long the client waits, in milliseconds.
        timeout_ms: u32,
    },
    /// The answer to `Judge`.
    Judged {
        /// Of the `Judge`.
        op: u64,
        /// The answer.
        answer: ConditionAnswer,
    },
    /// The sender's time, in milliseconds since the Unix epoch (`TimeReport`): the first
    /// message on a connection, then sent periodically.
    Time {
        /// Its wall clock.
        wall_ms: u64,
        /// The cluster time that it goes by; 0 if unknown.
        time_ms: u64,
        /// Its age clock; 0 if unknown.
        age_ms: u64,
    },
    /// The sender's formats, which have changed since its greeting or may rise.
    Formats(NodeFormats),
    /// Make the next cut of a log with all these events. Answer: `Judged`.
    Append {
        /// Pairs the answer with this message.
        op: u64,
        /// The sender's ring epoch.
        epoch: u64,
        /// The encoded events, to be stamped in this order.
        events: List<Blob>,
        /// For each, what must hold for its key.
        expected: List<WireExpected>,
        /// See `OrderedWrite::is_contiguous`.
        is_atomic: bool,
        /// As in `Judge`.
        seen: u64,
        /// As in `Judge`.
        until: u64,
        /// As in `Judge`.
        timeout_ms: u32,
    },
    /// About the ring.
    Ring(RingMessage),
    /// Takes the place of `Time` in data format 3.
    Times {
        /// As in `Time`.
        wall_ms: u64,
        /// As in `Time`.
        time_ms: u64,
        /// As in `Time`.
        age_ms: u64,
        /// The time by which it expires values; 0 if unknown.
        ttl_ms: u64,
    },
    /// As `Append`, for the writes of data format 4.
    Ordered {
        /// Pairs the answer with this message.
        op: u64,
        /// The sender's ring epoch.
        epoch: u64,
        /// As in `Append`.
        events: List<Blob>,
        /// As in `Append`.
        expected: List<WireExpected>,
        /// What the write is.
        kind: OrderedKind,
        /// As in `Judge`.
        seen: u64,
        /// As in `Judge`.
        until: u64,
        /// As in `Judge`.
        timeout_ms: u32,
    },
    /// Apply these erasures. From data format 4 on.
    Erase {
        /// Pairs the answer.
        op: u64,
        /// In the encoding of storage; perhaps none.
        erasures: Blob,
        /// Whether to purge all that there are at once.
        hurry: bool,
    },
    /// The answer to `Erase`.
    Erased {
        /// As in the request.
        op: u64,
        /// How far the sender is.
        report: starling_storage::ErasureReport,
        /// The greatest hybrid time that it has seen.
        time: u64,
    },
    /// About partitions of a queue that the receiver serves. From data format 5 on.
    Queue {
        /// Pairs the answer; 0 if none is wanted.
        op: u64,
        /// The queue.
        queue: QueueName,
        /// The request.
        request: ServerRequest,
    },
    /// The answer to `Queue`.
    QueueDone {
        /// As in the request.
        op: u64,
        /// The answer.
        answer: QueueAnswer,
    },
    /// News about the locks of transactions.
    Locks(LockNotice),
    /// Something at the sender waits for the cuts of these keyspaces. From data format 6 on.
    Awaited {
        /// The ids of the keyspaces.
        keyspaces: List<u64>,
    },
    /// Asks the receiver to do a duty for a seal. It answers with `SealConfirmed` only once that is done.
    SealPoll(SealPoll),
    /// The answer to `SealPoll`.
    SealConfirmed {
        /// What the sender has done.
        poll: SealPoll,
        /// Above all stamps that it has given, taken or closed.
        fence: WireStamp,
    },
}

/// A member's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct MemberDisk {
    /// The member.
    pub node: u64,
    /// Counts the member's disks, from 1.
    pub generation: u64,
    /// The disk's id.
    pub disk: u64,
    /// The number of [`crate::disks::Stage`].
    pub stage: u8,
    /// One past the last change on the disk, as the member last reported.
    pub changes: u64,
}

impl PeerMessage {
    /// The approximate size on the wire, beyond a few hundred bytes.
    pub fn size(&self) -> usize {
        let events = |events: &[Blob]| events.iter().map(|event| event.len()).sum();
        match self {
            Self::Write { events: written, .. } | Self::Append { events: written, .. } => {
                events(written)
            }
            Self::Ordered { events: written, kind, .. } => events(written) + kind.size(),
            Self::Judged { answer: ConditionAnswer::Updated { payload, .. }, .. } => payload.len(),
            Self::Judged { answer: ConditionAnswer::Transacted(answer), .. } => answer.size(),
            Self::Written { outcomes, .. } => outcomes.len(),
            Self::ReadDone { answer, .. } => match answer {
                ReadAnswer::Event { event, .. } => event.as_ref().map_or(0, |event| event.len()),
                ReadAnswer::Events { events: found, .. }
                | ReadAnswer::Ranged { events: found, .. }
                | ReadAnswer::RangedAcross { events: found, .. }
                | ReadAnswer::Scanned { events: found, .. } => events(found),
                ReadAnswer::Digests(digests) => digests.len() * DIGEST_SIZE,
                ReadAnswer::KeyspaceDigests(digests) => digests.len() * DIGEST_SIZE,
                _ => 0,
            },
            Self::Propose { value, .. } | Self::Voted { value, .. } => {
                value.as_ref().map_or(0, |value| value.len())
            }
            Self::Keyspaces { value, .. } => value.len(),
            Self::Logs { copies, requests, .. } => {
                events(copies) + requests.iter().map(LogQuery::size).sum::<usize>()
            }
            Self::Judge { event, .. } => event.len(),
            Self::Erase { erasures, .. } => erasures.len(),
            Self::Ring(message) => message.size(),
            Self::Queue { request, .. } => request.size(),
            Self::QueueDone { answer, .. } => answer.size(),
            Self::Locks(notice) => notice.size(),
            Self::Awaited { keyspaces } => keyspaces.len() * size_of::<u64>(),
            Self::LogsDone { answers, .. } => answers.iter().map(LogReply::size).sum(),
            Self::Disks { disks, .. } | Self::DisksKept { disks, .. } => {
                disks.len() * MEMBER_DISK_SIZE
            }
            Self::Read { .. }
            | Self::KeyspacesKept { .. }
            | Self::Erased { .. }
            | Self::SealPoll(_)
            | Self::SealConfirmed { .. }
            | Self::Judged { .. }
            | Self::Formats(_)
            | Self::Time { .. }
            | Self::Times { .. } => 0,
        }
    }

    /// The epoch in which it counts, if it counts in only one.
    pub fn epoch(&self) -> Option<u64> {
        match self {
            Self::Write { epoch, .. }
            | Self::Read { epoch, .. }
            | Self::Logs { epoch, .. }
            | Self::Judge { epoch, .. }
            | Self::Append { epoch, .. }
            | Self::Ordered { epoch, .. }
            | Self::Ring(
                RingMessage::Propose { epoch, .. }
                | RingMessage::DisksKept { epoch, .. }
                | RingMessage::Poll { epoch, .. }
                | RingMessage::Polled { epoch, .. },
            ) => Some(*epoch),
            Self::Propose { .. } | Self::DisksKept { .. } => Some(1),
            _ => None,
        }
    }

    /// The number that pairs the answer, if this message expects one.
    pub fn request_number(&self) -> Option<u64> {
        match self {
            Self::Write { op, .. }
            | Self::Read { op, .. }
            | Self::Propose { op, .. }
            | Self::Logs { op, .. }
            | Self::Judge { op, .. }
            | Self::Append { op, .. }
            | Self::Ordered { op, .. }
            | Self::Erase { op, .. }
            | Self::Keyspaces { op, .. } => Some(*op),
            Self::Ring(message) => message.request_number(),
            Self::Queue { op, request, .. } => {
                Some(*op).filter(|op| *op != 0 && request.expects_answer())
            }
            Self::Written { .. }
            | Self::QueueDone { .. }
            | Self::Locks(_)
            | Self::SealPoll(_)
            | Self::SealConfirmed { .. }
            | Self::Awaited { .. }
            | Self::ReadDone { .. }
            | Self::Voted { .. }
            | Self::KeyspacesKept { .. }
            | Self::LogsDone { .. }
            | Self::Erased { .. }
            | Self::Judged { .. }
            | Self::Disks { .. }
            | Self::DisksKept { .. }
            | Self::Formats(_)
            | Self::Time { .. }
            | Self::Times { .. } => None,
        }
    }
}

/// What became of a conditional write.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum ConditionAnswer {
    /// It happened, with this stamp.
    Written(WireStamp),
    /// The key's newest event has another stamp, or there is none.
    Conflict(Option<WireStamp>),
    /// Not decided here, or not known: it may yet happen.
    Unknown,
    /// This node cannot decide on it: nothing happened here, and nothing will.
    Refused,
    /// To `Append`: it happened.
    Appended {
        /// The stamp of the first one.
        stamp: WireStamp,
        /// Its offset, if it is known that the others follow it in the log.
        offset: Option<u64>,
        /// Its revision, if it has one.
        revision: Option<u64>,
    },
    /// To `Append`, from data format 4 on: its request id is that of another append.
    Reused,
    /// To an update: it happened.
    Updated {
        /// The stamp of its event.
        stamp: WireStamp,
        /// The new value.
        payload: Blob,
    },
    /// To an update: it does not apply to the value.
    Rejected(starling_event::Rejected),
    /// From data format 5 on: an earlier request with its id has happened, and was not the same.
    Repeated {
        /// The stamp of the first event of that request.
        stamp: WireStamp,
        /// As in `Appended`.
        offset: Option<u64>,
        /// As in `Appended`.
        revision: Option<u64>,
        /// How this request varies from it.
        variation: starling_wire::Variation,
    },
    /// From data format 5 on: a key is locked, and the write may wait no longer here. Nothing
    /// happened here, and nothing will.
    Locked,
    /// To a phase of a transaction: it was evaluated.
    Transacted(TransactionAnswer),
    /// To an update, from data format 6 on: its result does not fit the schema.
    Unfit(Box<starling_event::Violation>),
}

/// The outcome of one event at a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum WriteOutcome {
    /// It is in the replica's log, at the requested durability.
    Applied,
    /// As [`Self::Applied`], but the key has a newer event there. Only copies are taken then.
    Older,
    /// It was there already.
    Duplicate,
    /// Refused: the key has this newer stamp. Not applied.
    Superseded(WireStamp),
    /// Refused: the event's stamp is too far ahead of the cluster time. Not applied.
    Skewed,
    /// Refused: not a home replica of the key, or another epoch. Not applied.
    NotHome,
    /// Refused: the replica does not know the keyspace yet, or it was dropped. Not applied.
    NoKeyspace,
    /// Refused: queues are full. Not applied.
    Overloaded,
    /// Refused: malformed event, or over a limit. Not applied.
    Invalid,
    /// The disk is full. Not applied.
    Full,
    /// A sync failed: the event may or may not be on disk there.
    Poisoned,
    /// Refused: a member has another disk than the sender knows. The replica has sent its table.
    /// Not applied.
    OtherDisks,
    /// Refused: the replica's disk is new, and too few members know it yet. Not applied.
    NewDisk,
    /// Refused: the replica has told others that it takes no event stamped at or below this any
    /// more. Not applied.
    Closed(WireStamp),
    /// It is in the replica's log but does not count: a later event of its request is there.
    Replaced,
    /// It is in the replica's log, but came after the replica had told others what it has.
    Late,
    /// Not applied: all replicas had the same events up to later than its stamp, and a delete that
    /// hides it may be gone.
    BelowFloor,
}

impl WriteOutcome {
    /// Whether the replica has the event, or a later one of its request.
    pub fn is_taken(&self) -> bool {
        matches!(self, Self::Applied | Self::Older | Self::Duplicate | Self::Replaced | Self::Late)
    }

    /// Whether there is nothing left to do for any event of a message, which came from a replica.
    pub fn all_taken(outcomes: &[Self]) -> bool {
        let is_settled = |outcome: &Self| outcome.is_taken() || *outcome == Self::BelowFloor;
        !outcomes.is_empty() && outcomes.iter().all(is_settled)
    }
}
